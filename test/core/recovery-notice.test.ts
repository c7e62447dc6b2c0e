// When a lease client prints that its store works again, in virtual time.
import { beforeEach, expect, it, vi } from 'vitest'
import { type ClientOptions, type LeaseClient, type LeaseStore, StoreError } from '../../src/index.js'
import { type ClientFixture, createClientFixture } from '../client/fixture.js'
import { captureWarnings } from './capture-warnings.js'

const DOWN = { fail: new StoreError('connection refused', { outcome: 'none' }) }

let world: ClientFixture
let printed: string[]
beforeEach(() => {
  world = createClientFixture()
  printed = captureWarnings()
})

const open = (options: Partial<ClientOptions> = {}): LeaseClient => world.client({ keepWarnings: true, ...options })
const printedCodes = (): string[] => printed.map((line) => line.replace(/^HOLDFAST_(\w+):.*/s, '$1'))
const recoveries = (): string[] => printed.filter((line) => line.startsWith('HOLDFAST_STORE_RECOVERED'))

/** Tries to take a lock with each client, once a second. */
async function useFor(seconds: number, ...clients: LeaseClient[]): Promise<void> {
  for (let second = 0; second < seconds; second++) {
    for (const [i, leases] of clients.entries()) leases.tryHold(`order:${i}`, () => {}).catch(() => {})
    await world.clock.advance(1_000)
  }
}

/** Only acquires fail, so that no background withdrawal is left to fail or succeed later. */
async function outageFor(seconds: number, ...clients: LeaseClient[]): Promise<void> {
  world.net.always('acquire', DOWN)
  await useFor(seconds, ...clients)
  world.net.heal()
}

it('the recovery is printed once, 20 seconds after the first successful call', async () => {
  const leases = open()
  await outageFor(7, leases)

  await useFor(19, leases)
  expect(printedCodes()).toEqual(['STORE_FAILING'])

  await useFor(1, leases)
  expect(recoveries()).toEqual([
    'HOLDFAST_STORE_RECOVERED: the memory store works again. The last failed call was 21 s ago.',
  ])

  await useFor(200, leases)
  expect(recoveries()).toHaveLength(1)
})

it('an outage that is too short for a warning prints no recovery', async () => {
  const leases = open()
  await outageFor(3, leases)
  await useFor(100, leases)
  expect(printed).toEqual([])
})

it('a client whose listener replaces the warnings prints no recovery', async () => {
  const leases = open({ keepWarnings: false })
  await outageFor(7, leases)
  await useFor(100, leases)

  expect(world.eventsOfType('store-failing')).toHaveLength(1)
  expect(printed).toEqual([])
})

it('the recovery cancels the pending count of repeats', async () => {
  const leases = open()
  await outageFor(20, leases)
  await useFor(100, leases)

  expect(world.eventsOfType('store-failing').length).toBeGreaterThan(1)
  expect(printedCodes()).toEqual(['STORE_FAILING', 'STORE_RECOVERED'])
})

it('the recovery leaves the pending count of another store', async () => {
  const [leases, other] = [open(), open({ store: { ...world.net, name: 'other' } })]
  await outageFor(20, leases, other)
  await useFor(100, leases)

  expect(printed.at(-1)).toMatch(/more times in the last minute.*the other store has been failing/)
})

it('a relapse is printed immediately, but its recovery only a minute after the previous one', async () => {
  const leases = open()
  await outageFor(7, leases)
  await useFor(20, leases)

  await outageFor(7, leases)
  expect(printedCodes()).toEqual(['STORE_FAILING', 'STORE_RECOVERED', 'STORE_FAILING'])

  await useFor(52, leases)
  expect(recoveries()).toHaveLength(1)
  await useFor(1, leases)
  expect(recoveries()).toHaveLength(2)
})

it('two clients of one store print one recovery', async () => {
  const clients = [open(), open()]
  await outageFor(7, ...clients)
  await useFor(200, ...clients)
  expect(printedCodes()).toEqual(['STORE_FAILING', 'STORE_RECOVERED'])
})

it('a client that has begun to close prints no recovery', async () => {
  const leases = open()
  await outageFor(7, leases)
  await useFor(19, leases)

  await world.clock.advanceUntil(leases.close())
  await world.clock.advance(100_000)

  expect(printedCodes()).toEqual(['STORE_FAILING'])
})

it('the wait for the recovery does not keep the process alive', async () => {
  const leases = open()
  await outageFor(7, leases)
  const setTimer = world.clock.setTimer.bind(world.clock)
  const keepAlive = vi.fn()
  vi.spyOn(world.clock, 'setTimer').mockImplementation((delayMs, fire) =>
    delayMs === 20_000 ? { cancel() {}, keepAlive } : setTimer(delayMs, fire),
  )

  await useFor(1, leases)

  expect(keepAlive.mock.calls).toEqual([[false]])
})

it('an idle client prints the recovery only after its next call, with the age of the last failure', async () => {
  const leases = open()
  await outageFor(7, leases)
  await world.clock.advance(3_600_000)
  expect(recoveries()).toEqual([])

  await useFor(1, leases)
  await world.clock.advance(20_000)

  expect(recoveries()).toEqual([expect.stringMatching(/The last failed call was 60 min ago/)])
})

it('a lost request that times out after the server is back postpones the recovery', async () => {
  const leases = open()
  await outageFor(7, leases)
  world.net.next('inspect', { dropBefore: true })
  const lostRequest = leases.inspect('report').catch((error: unknown) => error)
  await useFor(1, leases)

  expect(await world.clock.advanceUntil(lostRequest)).toBeInstanceOf(StoreError)
  await useFor(19, leases)
  expect(recoveries()).toEqual([])

  await useFor(1, leases)
  expect(recoveries()).toHaveLength(1)
})

it('a batch that confirms none of its renewals counts as a failed write', async () => {
  const renew: LeaseStore['renew'] = async (batch) => batch.map(() => ({ is: 'unknown', cause: DOWN.fail }))
  const leases = open({ store: { ...world.net, renew } })
  await world.clock.advanceUntil(leases.acquire('export'))
  await outageFor(7, leases)

  await world.clock.advance(40_000)
  await world.clock.advanceUntil(leases.inspect('export'))
  await world.clock.advance(100_000)

  expect(printedCodes()).toEqual(['STORE_FAILING', 'LEASE_LOST'])
})

it('after writes have failed, an inspection that a read-only server answers is no recovery', async () => {
  const leases = open()
  await outageFor(7, leases)

  await world.clock.advanceUntil(leases.inspect('report'))
  await world.clock.advance(100_000)

  expect(recoveries()).toEqual([])
})

it('after only inspections have failed, a successful inspection is a recovery', async () => {
  world.net.next('inspect', DOWN)
  open().schedule('report', '0 3 1 6 *', () => {})
  await world.clock.advance(1_000)
  expect(printed).toEqual([expect.stringContaining('could not coordinate')])
  world.net.always('acquire', { hang: true })

  await world.clock.advance(21_000)

  expect(recoveries()).toHaveLength(1)
})

it('while the job on a failed shard backs off, calls to other shards are no recovery', async () => {
  const inspect: LeaseStore['inspect'] = (key, call) =>
    key.startsWith('report') ? Promise.reject(DOWN.fail) : world.net.inspect(key, call)
  const leases = open({ store: { ...world.net, inspect } })
  leases.schedule('report', '0 3 1 6 *', () => {})

  await useFor(300, leases)

  expect(printed[0]).toContain('could not coordinate')
  expect(recoveries()).toEqual([])
})
