// A client limits its requests in flight, so that thousands of keys do not overload the store. The limit is 64, and
// rises up to 512 on a fast store that batches. Other requests are queued, and their timeouts start when they are sent.
import { describe, expect, it } from 'vitest'
import { type LeaseStore, StoreError } from '../../src/index.js'
import { type ClientFixture, createClientFixture, type TrackedPromise, track } from './fixture.js'

const KEYS = Array.from({ length: 2_000 }, (_, i) => `k${i}`)

const countInState = (calls: TrackedPromise<unknown>[], expectedState: 'resolved' | 'rejected') =>
  calls.filter(({ state }) => state() === expectedState).length

/**
 * A store that serves one acquire or release at a time, each in `serviceMs`, behind a network that adds `roundTripMs`.
 * A test can change both through `latency`. `batches` only sets the capability that the store declares.
 */
function createSlowStore(fixture: ClientFixture, serviceMs: number, { batches = false, roundTripMs = 0 } = {}) {
  const { clock, net } = fixture
  const latency = { serviceMs, roundTripMs }
  const stats = { peakInFlight: 0, requests: [] as string[] }
  let inFlight = 0
  let busyUntilMs = 0

  const serve = async <Response>(request: string, respond: () => Promise<Response>) => {
    stats.requests.push(request)
    stats.peakInFlight = Math.max(stats.peakInFlight, ++inFlight)
    busyUntilMs = Math.max(busyUntilMs, clock.monoMs()) + latency.serviceMs
    await fixture.sleep(busyUntilMs - clock.monoMs() + latency.roundTripMs)
    inFlight--
    return await respond()
  }

  const store: LeaseStore = {
    ...net,
    capabilities: batches ? { ...net.capabilities, batches } : net.capabilities,
    acquire: (request, call) => serve(`acquire ${request.key}`, () => net.acquire(request, call)),
    release: (grant, call) => serve(`release ${grant.key}`, () => net.release(grant, call)),
  }
  return { store, stats, latency }
}

describe.each([false, true])('2,000 concurrent acquires that take the store ten seconds (batches: %s)', (batches) => {
  const SERVICE_MS = 5

  it('all keys are granted and released, although the call timeout is two seconds', async () => {
    const fixture = createClientFixture()
    const { clock, client, eventsOfType } = fixture
    const { store, stats } = createSlowStore(fixture, SERVICE_MS, { batches })
    const leases = client({ store })

    const acquires = KEYS.map((key) => track(leases.acquire(key)))
    await clock.advance(SERVICE_MS * KEYS.length)
    expect(countInState(acquires, 'resolved')).toBe(KEYS.length)
    expect(stats.peakInFlight).toBe(64)
    // The TTL counts from when the request was sent, so the last lease has lost little of its 27 s in the queue.
    const lastLease = acquires.at(-1)?.value()
    expect(lastLease?.remainingMs).toBeGreaterThan(26_000)

    const releases = acquires.map(({ value }) => track(value().release()))
    await clock.advance(SERVICE_MS * KEYS.length)
    const confirmedReleases = releases.filter(({ state, value }) => state() === 'resolved' && value().is === 'released')
    expect(confirmedReleases).toHaveLength(KEYS.length)
    expect(stats.requests).toHaveLength(2 * KEYS.length) // no request was repeated
    expect(eventsOfType('release-failed')).toEqual([])
    expect(clock.keepsAlive).toBe(false)
  })

  it('queued acquires delay neither the release nor the renewal of another lease', async () => {
    const fixture = createClientFixture()
    const { clock, net, client } = fixture
    const { store, stats } = createSlowStore(fixture, SERVICE_MS, { batches })
    const leases = client({ store, ttlMs: 4_000 })
    const lease = await clock.advanceUntil(leases.acquire('mine'))
    for (const key of KEYS) void leases.acquire(key).catch(() => {})

    await lease.renew()
    expect(net.callsOf('renew')).toHaveLength(1)

    // The release waits only for the 64 acquires that the store has already received.
    const release = track(lease.release())
    await clock.advance(SERVICE_MS * 100)
    expect(release.value()).toEqual({ is: 'released' })
    expect(stats.requests.indexOf('release mine')).toBeLessThan(100)
  })

  it('queued acquires whose callers have aborted are neither sent nor withdrawn', async () => {
    const fixture = createClientFixture()
    const { clock, client, net } = fixture
    const { store, stats } = createSlowStore(fixture, SERVICE_MS, { batches })
    const leases = client({ store })
    const controller = new AbortController()
    const acquires = KEYS.map((key, i) => track(leases.acquire(key, i < 1_000 ? {} : { signal: controller.signal })))

    controller.abort('enough')
    await clock.advance(SERVICE_MS * KEYS.length)

    expect(countInState(acquires, 'resolved')).toBe(1_000)
    expect(stats.requests).toHaveLength(1_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })
})

// On a store that batches, the limit is the number of responses in the last sampling period. A period lasts a twentieth
// of the call timeout, and at most 100 ms.
describe('the limit of requests in flight', () => {
  it.each([
    [512, 'batches, 1 ms away', { batches: true, roundTripMs: 1 }, 2_000],
    [512, 'batches, 30 ms away', { batches: true, roundTripMs: 30 }, 2_000],
    [64, 'does not batch', { batches: false, roundTripMs: 1 }, 2_000],
    [64, 'batches, but needs a tenth of the timeout', { batches: true, roundTripMs: 30 }, 300],
    [64, 'batches, but needs 200 ms, however long the timeout is', { batches: true, roundTripMs: 200 }, 10_000],
  ])('%i acquires or releases are in flight on a store that %s', async (limit, _, storeOptions, callTimeoutMs) => {
    const fixture = createClientFixture()
    const { store, stats } = createSlowStore(fixture, 0, storeOptions)
    const leases = fixture.client({ store, callTimeoutMs, ttlMs: 60_000 })

    const heldLeases = await fixture.clock.advanceUntil(Promise.all(KEYS.map((key) => leases.acquire(key))))
    expect(stats.peakInFlight).toBe(limit)

    stats.peakInFlight = 0
    await fixture.clock.advanceUntil(Promise.all(heldLeases.map((lease) => lease.release())))
    expect(stats.peakInFlight).toBe(limit)
  })

  it('the limit falls back to 64 when a store that batches slows down, and all 2,000 acquires succeed', async () => {
    const fixture = createClientFixture({ enforcesTimeouts: false })
    const { store, stats, latency } = createSlowStore(fixture, 0, { batches: true, roundTripMs: 1 })
    const leases = fixture.client({ store })
    const acquires = KEYS.map((key) => track(leases.tryAcquire(key)))
    await fixture.clock.advance(4) // a few round trips raise the limit
    expect(stats.peakInFlight).toBe(512)

    latency.serviceMs = 5
    await fixture.clock.advance(4_000) // the store works off the requests that were sent under the high limit
    stats.peakInFlight = 0
    await fixture.clock.advance(6_000)

    expect(stats.peakInFlight).toBe(64)
    expect(acquires.filter(({ state, value }) => state() === 'resolved' && value() !== null)).toHaveLength(KEYS.length)
  })

  // So many responses at the same moment could be mistaken for a fast store.
  it('the limit falls back to 64 when a store answers a whole batch together, but after half a second', async () => {
    const fixture = createClientFixture()
    const { store, stats, latency } = createSlowStore(fixture, 0, { batches: true, roundTripMs: 1 })
    const leases = fixture.client({ store })
    for (const key of KEYS) track(leases.acquire(key))
    await fixture.clock.advance(3) // a few round trips raise the limit

    latency.roundTripMs = 500
    await fixture.clock.advance(700)
    expect(stats.peakInFlight).toBe(512)

    await fixture.clock.advance(500)
    stats.peakInFlight = 0
    await fixture.clock.advance(1_000)
    expect(stats.peakInFlight).toBe(64)
  })

  it('the limit starts at 64 again after an idle second', async () => {
    const fixture = createClientFixture()
    const { store, stats, latency } = createSlowStore(fixture, 0, { batches: true, roundTripMs: 1 })
    const leases = fixture.client({ store })
    await fixture.clock.advanceUntil(Promise.all(KEYS.slice(0, 600).map((key) => leases.acquire(`warm ${key}`))))
    await fixture.clock.advance(1_000)

    stats.peakInFlight = 0
    latency.serviceMs = 5 // too slow to raise the limit again
    await fixture.clock.advanceUntil(Promise.all(KEYS.slice(0, 600).map((key) => leases.acquire(key))))

    expect(stats.peakInFlight).toBe(64)
  })

  it('four clients that share a store raise their limits only as far as the store still responds in time', async () => {
    const fixture = createClientFixture()
    const { store, stats } = createSlowStore(fixture, 0.25, { batches: true })
    const clients = Array.from({ length: 4 }, () => fixture.client({ store }))

    const acquires = clients.flatMap((leases, i) => KEYS.slice(0, 600).map((key) => track(leases.acquire(i + key))))
    await fixture.clock.advance(600) // 2,400 requests of 0.25 ms each

    expect(countInState(acquires, 'resolved')).toBe(2_400)
    expect(stats.peakInFlight).toBeGreaterThan(4 * 64)
    expect(stats.peakInFlight).toBeLessThan(800) // The store needs 200 ms for 800 requests.
  })
})

describe('thousands of concurrent acquires on a failing store', () => {
  it.each([
    [8_000, { callTimeoutMs: 2_000 }],
    [17_000, {}], // by default, the client also waits up to 15 s for a late response
  ])('all acquires fail within %i ms if the store hangs, with the options %j', async (withinMs, options) => {
    const { clock, net, client } = createClientFixture()
    const leases = client(options)
    net.hang()

    const acquires = KEYS.map((key) => track(leases.tryAcquire(key)))
    await clock.advance(withinMs)

    expect(countInState(acquires, 'rejected')).toBe(KEYS.length)
    // The last request never left the queue, so the store has certainly not applied it.
    expect(acquires.at(-1)?.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('all acquires fail without a stack overflow if the store throws synchronously', async () => {
    const { clock, memory, client } = createClientFixture()
    const acquire = () => {
      throw new StoreError('not today', { outcome: 'none' })
    }
    const leases = client({ store: { ...memory, acquire } })

    const acquires = Array.from({ length: 20_000 }, (_, i) => track(leases.tryAcquire(`k${i}`)))
    await clock.settle()

    expect(countInState(acquires, 'rejected')).toBe(20_000)
  })
})
