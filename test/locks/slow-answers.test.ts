// The client works on a slow store: it accepts a response that arrives after the call timeout, but well before the
// lease's deadline. By default, a request times out after 2 s, and its late response is accepted for up to 15 s.
import { describe, expect, it } from 'vitest'
import { noRetry, StoreError } from '../../src/index.js'
import { kubernetesStore } from '../../src/stores/kubernetes/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { faultyStore, seededRandom } from '../../src/testing/index.js'
import { createVirtualApi } from '../stores/kubernetes/virtual-api.js'
import { createClientFixture, track } from './fixture.js'

/** The default TTL minus the margin. It counts from when the request was sent, so a delay uses up part of it. */
const USABLE_TTL_MS = 27_000

describe.each([2_300, 9_000])('a store whose responses take %i ms', (delayAfterMs) => {
  const createSlowFixture = () => {
    const fixture = createClientFixture()
    fixture.net.always('any', { delayAfterMs })
    return fixture
  }

  it.each([{ waitMs: 0 }, {}, { retry: noRetry }])(
    'acquire with %j accepts the late response to its first request',
    async (options) => {
      const { clock, client } = createSlowFixture()

      const lease = await clock.advanceUntil(client().acquire('k', options))

      expect(lease.remainingMs).toBe(USABLE_TTL_MS - delayAfterMs)
    },
  )

  it('a schedule runs and partitions are owned on a slow store, without a failure', async () => {
    const { clock, client, eventsOfType } = createSlowFixture()
    const leases = client()
    let runs = 0
    leases.schedule('report', 120_000, () => void runs++)
    const partitions = leases.partition('orders', { count: 2, settleMs: 0 })

    await clock.advance(400_000)

    expect(runs).toBeGreaterThanOrEqual(3)
    expect(partitions.owned).toHaveLength(2)
    expect(eventsOfType('work-failed')).toEqual([])
  })

  it('a lease on a slow store is kept with a bounded number of renewals, and its release is confirmed', async () => {
    const { clock, client, net, readHolder } = createSlowFixture()
    const leases = client()
    const lease = await clock.advanceUntil(leases.acquire('k'))

    await clock.advance(150_000)

    expect(lease.held).toBe(true)
    expect(await readHolder('k')).toBe('process-1')
    // At most 12 renewals are due in this time. Each is sent again after every 2 s timeout, until a response arrives.
    expect(net.callsOf('renew').length).toBeLessThanOrEqual(12 * Math.ceil(delayAfterMs / 2_000))
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'released' })
  })

  it('on a slow store, tryAcquire of a held key returns null, no withdrawal fails, and adopt succeeds', async () => {
    const { clock, client, memory, eventsOfType } = createSlowFixture()
    const grant = { key: 'k', claim: 'c', holder: 'elsewhere', token: 1 }
    await memory.acquire({ ...grant, ttlMs: 600_000 })

    expect(await clock.advanceUntil(client().tryAcquire('k'))).toBeNull()

    await clock.advance(120_000) // a failing withdrawal would be given up after a minute
    expect(eventsOfType('withdrawal-failed')).toEqual([])

    expect((await clock.advanceUntil(client().adopt(grant))).held).toBe(true)
  })

  it('every manual renew() succeeds on a slow store', async () => {
    const { clock, client } = createSlowFixture()
    const lease = await clock.advanceUntil(client().acquire('k', { renew: false }))

    while (clock.monoMs() < 150_000) await clock.advanceUntil(lease.renew())

    expect(lease.held).toBe(true)
  })

  it('a manual renew() succeeds if the store has only just become slow', async () => {
    for (const renew of [true, false]) {
      const { clock, client, net } = createClientFixture()
      const lease = await client().acquire('k', { renew })
      await clock.advance(5_000)

      net.always('any', { delayAfterMs })
      await clock.advanceUntil(lease.renew())

      expect(lease.remainingMs).toBe(USABLE_TTL_MS - delayAfterMs)
    }
  })

  it('300 concurrent calls of tryHold all get their keys on a slow store', async () => {
    const { clock, client } = createSlowFixture()
    const leases = client()

    const attempts = Array.from({ length: 300 }, (_, i) => leases.tryHold(`k${i}`, () => i))
    const results = await clock.advanceUntil(Promise.all(attempts))

    expect(results.filter(({ held }) => held)).toHaveLength(300)
  })

  it('inspect and revoke accept late responses', async () => {
    const { clock, client, memory } = createSlowFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'elsewhere', ttlMs: 600_000 })
    const leases = client()

    expect((await clock.advanceUntil(leases.inspect('k'))).holders).toHaveLength(1)
    expect(await clock.advanceUntil(leases.revoke('k'))).toMatchObject([{ holder: 'elsewhere' }])
  })

  it('a release with minHoldMs accepts the late response to the renewal that keeps the key locked', async () => {
    const { clock, client } = createSlowFixture()
    const lease = await clock.advanceUntil(client().acquire('k', { minHoldMs: 600_000 }))

    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'released' })
  })

  it('a quorum of two slow nodes and a hanging one grants, keeps and lists a lease', async () => {
    const { clock, client } = createClientFixture()
    const nodes = [1, 2, 3].map(() => faultyStore(memoryStore({ clock }), { clock }))
    for (const node of nodes) node.always('any', { delayAfterMs })
    nodes[0]?.hang()
    const store = quorumStore(nodes, { clock, random: seededRandom(1) })

    const lease = await clock.advanceUntil(client({ store }).tryAcquire('k'))
    await clock.advance(100_000)
    expect(lease?.held).toBe(true)

    const firstListed = await clock.advanceUntil(store.list()[Symbol.asyncIterator]().next())
    expect(firstListed.value).toMatchObject({ key: 'k', state: 'held' })
  })
})

it('on Kubernetes with responses that take 3 s, a new key is granted, kept and released', async () => {
  const { clock, api, delay } = createVirtualApi()
  delay.afterMs = 3_000
  const store = kubernetesStore(api, { namespace: 'default', clock, random: seededRandom(1) })

  const lease = await clock.advanceUntil(createClientFixture().client({ store, clock }).tryAcquire('k'))
  await clock.advance(200_000)

  expect(lease?.held).toBe(true)
  expect(await clock.advanceUntil(Promise.resolve(lease?.release()))).toEqual({ is: 'released' })
})

it('a lease whose grant took almost half of the TTL to arrive is renewed in time', async () => {
  const { clock, client, net } = createClientFixture()
  net.always('acquire', { delayAfterMs: 14_000 })

  const lease = await clock.advanceUntil(client().tryAcquire('k'))
  await clock.advance(60_000)

  expect(lease?.held).toBe(true)
})

it('renew() repeats a lost request, and fails after 14 s on an unresponsive store', async () => {
  const { clock, client, net } = createClientFixture()
  const lease = await client().acquire('k', { renew: false })

  net.next('renew', { dropBefore: true })
  await clock.advanceUntil(lease.renew())
  expect(lease.remainingMs).toBe(USABLE_TTL_MS)

  // renew() repeats its request every 2 s, and gives up at the first timeout after 13 s.
  net.hang()
  const renewal = track(lease.renew())
  await clock.advance(13_999)
  expect(renewal.state()).toBe('waiting')
  await clock.advance(1)
  expect(renewal.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
})

it('a late grant wakes a caller that sleeps between two attempts', async () => {
  const { clock, client, net } = createClientFixture()
  net.always('acquire', { delayAfterMs: 5_000 })
  net.dropWakeUps = true

  // The request and its repeat time out after 2 s each. A second into the caller's sleep, the first response arrives.
  const lease = await clock.advanceUntil(client().acquire('k', { retry: () => 60_000 }))

  expect(lease.remainingMs).toBe(USABLE_TTL_MS - 5_000)
  expect(net.callsOf('acquire')).toHaveLength(2)
})

it.each([
  [{ waitMs: 0 }, 17_000], // the first request times out after 2 s, and its repeat gets 15 s
  [{ waitMs: 5_000 }, 5_000],
  [{ waitMs: 0, callTimeoutMs: 2_000 }, 4_000], // an explicit timeout is a hard limit for each of the two requests
])('an acquire with %j on an unresponsive store fails after %i ms', async (options, afterMs) => {
  const { clock, client, net } = createClientFixture({ enforcesTimeouts: false })
  net.hang()

  const acquiring = track(client().acquire('k', options))
  await clock.advance(afterMs - 1)
  expect(acquiring.state()).toBe('waiting')

  await clock.advance(1)
  expect(acquiring.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
})

it('an error that arrives late is thrown by tryAcquire, and is reported as the cause of later timeouts', async () => {
  const { clock, client, net, eventsOfType } = createClientFixture()
  const lateError = new StoreError('the pool has no free connection', { outcome: 'none' })
  net.always('acquire', { delayBeforeMs: 5_000, fail: lateError })

  await expect(clock.advanceUntil(client().tryAcquire('k'))).rejects.toBe(lateError)

  await expect(clock.advanceUntil(client().acquire('k'))).rejects.toBeInstanceOf(StoreError)
  expect(eventsOfType('store-failing').at(-1)?.cause).toMatchObject({ cause: lateError })
})

it('renewals continue if a late response makes the next renewal due while a lost retry is pending', async () => {
  const { clock, client, net } = createClientFixture()
  const lease = await clock.advanceUntil(client().acquire('k', { renewEveryMs: 1_000 }))

  // The first renewal times out after 2 s, and its retry is lost. At 3 s the first is confirmed, so the next renewal is
  // due, but is skipped because the retry is still pending. The retry's timeout must then schedule another renewal.
  net.next('renew', { delayAfterMs: 3_000 }, { dropBefore: true })
  await clock.advance(60_000)

  expect(lease.held).toBe(true)
})
