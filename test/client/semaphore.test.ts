// The option `limit`: semaphores and read/write locks, within one client and across clients.
import { expect, it } from 'vitest'
import type { AcquireRequest, Lease } from '../../src/index.js'
import { seededRandom } from '../../src/testing/index.js'
import { createClientFixture, track } from './fixture.js'

const READ = { limit: Number.POSITIVE_INFINITY }

it('20 callers of one client with limit 5 work five at a time, in order, with one acquire each', async () => {
  const { clock, client, net, sleep } = createClientFixture({ localHandover: true })
  const leases = client()
  const startMs = clock.monoMs()
  const work = () => sleep(100).then(() => clock.monoMs() - startMs)
  const ends = await clock.advanceUntil(
    Promise.all(Array.from({ length: 20 }, () => leases.hold('k', { limit: 5 }, work))),
  )
  expect(ends).toEqual([100, 200, 300, 400].flatMap((ms) => Array(5).fill(ms)))
  expect(net.callsOf('acquire')).toHaveLength(20)
  expect(net.callsOf('renew')).toEqual([])
})

it('400 callers of four clients keep 100 places busy, with at most four commands for each acquisition', async () => {
  const { clock, client, net, sleep } = createClientFixture()
  const startMs = clock.monoMs()
  const callers = [client(), client(), client(), client()].flatMap((leases) =>
    Array.from({ length: 100 }, async (_, i) => {
      for (let round = 0; round < 2; round++) await leases.hold('k', { limit: 100 }, () => sleep(45 + (i % 11)))
    }),
  )
  await clock.advanceUntil(Promise.all(callers))
  expect(clock.monoMs() - startMs).toBeLessThan(500) // eight rounds of 50 ms; a missed wake-up would add a second
  expect(net.calls.length / 800).toBeLessThanOrEqual(4)
})

it("only one of a client's callers is in the store's queue, and all readers enter when the writer leaves", async () => {
  const { clock, client } = createClientFixture()
  const writer = await client().acquire('k')
  const leases = client()
  const readers = track(Promise.all(Array.from({ length: 50 }, () => leases.acquire('k', READ))))
  await clock.advance(100)
  expect((await leases.inspect('k')).waiting).toHaveLength(1)
  await writer.release()
  await clock.advance(1)
  expect((await leases.inspect('k')).holders.map(({ token }) => token)).toEqual(
    readers.value().map(({ token }) => token),
  )
})

it.each(['one client', 'separate clients'])('later readers wait behind a waiting writer (%s)', async (where) => {
  const { clock, client } = createClientFixture({ localHandover: true })
  const shared = client()
  const leases = () => (where === 'one client' ? shared : client())
  const [a, b] = [track(leases().acquire('k', READ)), track(leases().acquire('k', READ))]
  const writer = track(leases().acquire('k'))
  const reader = track(leases().acquire('k', READ))
  await clock.advance(1)
  expect(await leases().tryAcquire('k', READ)).toBeNull()
  const states: string[] = []
  for (const holder of [a, b, writer]) {
    await holder.value().release()
    await clock.advance(1)
    states.push(`${writer.state()} ${reader.state()}`)
  }
  expect(states).toEqual(['waiting waiting', 'resolved waiting', 'resolved resolved'])
})

it('a reader does not hand the key to a writer of its client while another process reads', async () => {
  const { clock, client } = createClientFixture({ localHandover: true })
  await client().acquire('k', READ)
  const leases = client()
  const [reader, writer] = [leases.acquire('k', READ), track(leases.acquire('k'))]
  expect(await (await reader).release()).toEqual({ is: 'released' })
  await clock.advance(100)
  expect(writer.state()).toBe('waiting')
})

it('readers enter as soon as the writer in front of them gives up', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  await leases.acquire('k', READ)
  const writer = track(leases.acquire('k', { waitMs: 100 }))
  const reader = track(leases.acquire('k', READ))
  await clock.advance(100)
  expect(writer.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'process-1' })
  expect(reader.value().held).toBe(true)
})

it('simultaneous attempts get exactly the free places, and the smallest limit among the holders counts', async () => {
  const { client, net } = createClientFixture()
  const leases = client()
  const results = await Promise.all([5, 1, 3, 5, 5].map((limit) => leases.tryAcquire('k', { limit })))
  expect(results.map((lease) => lease?.grant.limit)).toEqual([5, undefined, 3, 5, undefined])
  expect(net.callsOf('acquire')).toHaveLength(3)
  expect(await client().tryHold('k', { limit: 5 }, () => {})).toMatchObject({ held: false, by: 'process-1' })
})

it('a wait that ends while places are changing hands fails with LeaseHeldError', async () => {
  const { clock, client, net } = createClientFixture()
  const leases = client()
  await leases.acquire('k', { limit: 2 })
  net.always('acquire', { delayAfterMs: 100 })
  track(leases.acquire('k', { limit: 2 }))
  const late = track(leases.acquire('k', { limit: 2, waitMs: 50 }))
  await clock.advance(50)
  expect(late.error()).toMatchObject({ code: 'LEASE_HELD' })
})

it('close() starts no reader when it rejects the writer in front of it', async () => {
  const { clock, client, net } = createClientFixture()
  const leases = client()
  await leases.acquire('k', READ)
  const waits = [track(leases.acquire('k')), track(leases.acquire('k', READ))]
  track(leases.close())
  await clock.settle()
  for (const wait of waits) expect(wait.error()).toMatchObject({ code: 'CLOSED' })
  expect(net.callsOf('acquire')).toHaveLength(1)
})

it('a place can be detached and adopted, and its grant keeps the limit that fences refuse', async () => {
  const { client } = createClientFixture()
  const grant = (await client().acquire('k', READ)).detach()
  await expect(client().adopt(grant, { limit: 3 } as never)).rejects.toMatchObject({ option: 'limit' })
  expect((await client().adopt(grant)).grant).toEqual({ ...grant, limit: 1_000 })
})

it('minHoldMs keeps only the place of its own lease taken', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  const run = async () => (await leases.tryHold('k', { limit: 2, minHoldMs: 1_000 }, () => {})).held
  expect([await run(), await run(), await run()]).toEqual([true, true, false])
  await clock.advance(1_000)
  expect(await run()).toBe(true)
})

it('limit 1 appears neither in the request nor in the grant, and works on a store without the capability', async () => {
  const { client, memory } = createClientFixture()
  const requests: AcquireRequest[] = []
  const acquire = (request: AcquireRequest) => memory.acquire(request).finally(() => requests.push(request))
  const leases = client({ store: { ...memory, acquire, capabilities: { ...memory.capabilities, limit: false } } })
  await expect(leases.acquire('k', { limit: 2 })).rejects.toThrow(
    /Postgres, MySQL, MariaDB, MongoDB, Redis, SQLite.*export\/1/,
  )
  expect((await leases.acquire('k', { limit: 1 })).grant).not.toHaveProperty('limit')
  expect(requests.map(Object.keys)).toEqual([['key', 'claim', 'holder', 'ttlMs', 'shares', 'queue']])
})

it.each([0, -1, 1.5, 1_001, Number.NaN, '5', null])('limit %s is refused', async (limit) => {
  await expect(
    createClientFixture()
      .client()
      .acquire('k', { limit: limit as number }),
  ).rejects.toThrow('from 1 to 1000, or Infinity')
})

it('coalesce and createLeases refuse a limit', async () => {
  const { client } = createClientFixture()
  await expect(client().coalesce('k', { limit: 2 }, () => {})).rejects.toMatchObject({ option: 'limit' })
  expect(() => client({ limit: 2 } as never)).toThrow('limit is not an option here')
})

it.each([1, 2, 3, 4, 5])('mixed limits, timeouts and lost messages never exceed a limit (seed %i)', async (seed) => {
  const { clock, client, net, sleep } = createClientFixture({ localHandover: true })
  const random = seededRandom(seed)
  const pick = <T>(...choices: T[]) => choices[Math.floor(random.unit() * choices.length)] as T
  const faults = [{ delayAfterMs: 5 }, { delayAfterMs: 20 }, {}, {}, { dropAfter: true }, { dropBefore: true }] as const
  for (let i = 0; i < 300; i++) net.next(pick('acquire', 'acquire', 'release', 'renew'), pick(...faults))
  const working = new Set<Lease>()
  const counts: number[] = []
  const work = async (lease: Lease) => {
    const holders = [...working.add(lease)].filter(({ held }) => held)
    counts.push(holders.length)
    expect(holders.length).toBeLessThanOrEqual(Math.min(...holders.map(({ grant }) => grant.limit ?? 1)))
    await sleep(pick(1, 50, 600)).finally(() => working.delete(lease))
  }
  const clients = [1, 2, 3].map(() => client({ ttlMs: 1_000 }))
  const caller = async () => {
    for (let round = 0; round < 15; round++) {
      await pick(...clients)
        .hold('k', { limit: pick(1, 3, 3, 5, 5, 5), waitMs: pick(0, 200, Number.POSITIVE_INFINITY) }, work)
        .catch((error) => expect(error.outcome?.error ?? error).toHaveProperty('code'))
    }
  }
  await clock.advanceUntil(Promise.all(Array.from({ length: 12 }, caller)))
  expect(Math.max(...counts)).toBeGreaterThanOrEqual(3)
  net.heal()
  await clock.advance(5_000)
  expect(await client().inspect('k')).toMatchObject({ holders: [], waiting: [] })
})
