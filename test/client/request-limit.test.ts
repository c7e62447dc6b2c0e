// With thousands of keys, requests go out as fast as the store answers. Each timeout counts from when it is sent.
import { describe, expect, it } from 'vitest'
import { type LeaseStore, StoreError } from '../../src/index.js'
import { createClientFixture, type TrackedPromise, track } from './fixture.js'

const KEYS = Array.from({ length: 2_000 }, (_, i) => `k${i}`)

/**
 * A store that serves one request at a time, in `pace.eachMs`, and is `pace.roundTripMs` away. `most` is the peak
 * number of requests in flight.
 */
function slow(
  world: ReturnType<typeof createClientFixture>,
  eachMs: number,
  { batches = false, roundTripMs = 0 } = {},
) {
  const { clock, net } = world
  const pace = { eachMs, roundTripMs }
  const seen = { most: 0, requests: [] as string[] }
  let [underWay, freeAtMs] = [0, 0]
  const served = async <Answer>(request: string, answer: () => Promise<Answer>) => {
    seen.requests.push(request)
    seen.most = Math.max(seen.most, ++underWay)
    freeAtMs = Math.max(freeAtMs, clock.monoMs()) + pace.eachMs
    await world.sleep(freeAtMs - clock.monoMs() + pace.roundTripMs)
    underWay--
    return await answer()
  }
  const store: LeaseStore = {
    ...net,
    capabilities: batches ? { ...net.capabilities, batches } : net.capabilities,
    acquire: (request, call) => served(`acquire ${request.key}`, () => net.acquire(request, call)),
    release: (grant, call) => served(`release ${grant.key}`, () => net.release(grant, call)),
  }
  return { store, seen, pace }
}

describe.each([false, true])('2,000 acquires at once on a store that needs ten seconds (batches: %s)', (batches) => {
  it('all keys are granted and released, although the call timeout is two seconds', async () => {
    const world = createClientFixture()
    const { clock, client, eventsOfType: eventsOf } = world
    const { store, seen } = slow(world, 5, { batches })
    const leases = client({ store })
    const waits = KEYS.map((key) => track(leases.acquire(key)))
    await clock.advance(5 * KEYS.length)
    expect(waits.filter(({ state: is }) => is() === 'resolved')).toHaveLength(KEYS.length)
    expect(seen.most).toBe(64)
    const last = waits.at(-1)?.value()
    expect(last?.remainingMs).toBeGreaterThan(26_000) // the ttl counts from when its request was sent
    const released = waits.map(({ value }) => track(value().release()))
    await clock.advance(5 * KEYS.length)
    expect(released.filter(({ state: is, value }) => is() === 'resolved' && value().is === 'released')).toHaveLength(
      KEYS.length,
    )
    expect(seen.requests).toHaveLength(2 * KEYS.length)
    expect(eventsOf('release-failed')).toEqual([])
    expect(clock.keepsAlive).toBe(false)
  })

  it('queued acquires delay neither the release nor the renewal of another lease', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    const { store, seen } = slow(world, 5, { batches })
    const leases = client({ store, ttlMs: 4_000 })
    const lease = await clock.advanceUntil(leases.acquire('mine'))
    for (const key of KEYS) void leases.acquire(key).catch(() => {})
    await lease.renew()
    expect(net.callsOf('renew')).toHaveLength(1)
    const released = track(lease.release())
    await clock.advance(5 * 100)
    expect(released.value()).toEqual({ is: 'released' })
    expect(seen.requests.indexOf('release mine')).toBeLessThan(100)
  })

  it('queued acquires are dropped if their callers have given up', async () => {
    const world = createClientFixture()
    const { clock, client, net } = world
    const { store, seen } = slow(world, 5, { batches })
    const leases = client({ store })
    const controller = new AbortController()
    const waits = KEYS.map((key, i) => track(leases.acquire(key, i < 1_000 ? {} : { signal: controller.signal })))
    controller.abort('enough')
    await clock.advance(5 * KEYS.length)
    expect(waits.filter(({ state: is }) => is() === 'resolved')).toHaveLength(1_000)
    expect(seen.requests).toHaveLength(1_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })
})

describe('the limit of requests in flight', () => {
  const countResolved = (calls: TrackedPromise<unknown>[]) =>
    calls.filter(({ state: is }) => is() === 'resolved').length

  it.each([
    [512, 'batches, 1 ms away', { batches: true, roundTripMs: 1 }, 2_000],
    [512, 'batches, 30 ms away', { batches: true, roundTripMs: 30 }, 2_000],
    [64, 'does not batch', { batches: false, roundTripMs: 1 }, 2_000],
    [64, 'batches, but needs a tenth of the timeout', { batches: true, roundTripMs: 30 }, 300],
    [64, 'batches, but needs 200 ms, however long the timeout is', { batches: true, roundTripMs: 200 }, 10_000],
  ])('is %i for acquires and for releases on a store that %s', async (most, _, options, callTimeoutMs) => {
    const world = createClientFixture()
    const { store, seen } = slow(world, 0, options)
    const leases = world.client({ store, callTimeoutMs, ttlMs: 60_000 })
    const held = await world.clock.advanceUntil(Promise.all(KEYS.map((key) => leases.acquire(key))))
    expect(seen.most).toBe(most)
    seen.most = 0
    await world.clock.advanceUntil(Promise.all(held.map((lease) => lease.release())))
    expect(seen.most).toBe(most)
  })

  it('falls back to 64 when a store that batches slows down, and all 2,000 acquires succeed', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { store, seen, pace } = slow(world, 0, { batches: true, roundTripMs: 1 })
    const leases = world.client({ store })
    const waits = KEYS.map((key) => track(leases.tryAcquire(key)))
    await world.clock.advance(4)
    expect(seen.most).toBe(512)
    pace.eachMs = 5
    await world.clock.advance(4_000)
    seen.most = 0
    await world.clock.advance(6_000)
    expect(seen.most).toBe(64)
    expect(waits.filter(({ state: is, value }) => is() === 'resolved' && value() !== null)).toHaveLength(KEYS.length)
  })

  it('falls back to 64 when a store takes half a second for each batch, and answers it all at once', async () => {
    const world = createClientFixture()
    const { store, seen, pace } = slow(world, 0, { batches: true, roundTripMs: 1 })
    const leases = world.client({ store })
    for (const key of KEYS) track(leases.acquire(key))
    await world.clock.advance(3)
    pace.roundTripMs = 500
    await world.clock.advance(700)
    expect(seen.most).toBe(512)
    await world.clock.advance(500)
    seen.most = 0
    await world.clock.advance(1_000)
    expect(seen.most).toBe(64)
  })

  it('starts at 64 again after an idle second', async () => {
    const world = createClientFixture()
    const { store, seen, pace } = slow(world, 0, { batches: true, roundTripMs: 1 })
    const leases = world.client({ store })
    await world.clock.advanceUntil(Promise.all(KEYS.slice(0, 600).map((key) => leases.acquire(`warm ${key}`))))
    await world.clock.advance(1_000)
    seen.most = 0
    pace.eachMs = 5
    await world.clock.advanceUntil(Promise.all(KEYS.slice(0, 600).map((key) => leases.acquire(key))))
    expect(seen.most).toBe(64)
  })

  it('rises only as far as a store that four clients share responds in time', async () => {
    const world = createClientFixture()
    const { store, seen } = slow(world, 0.25, { batches: true })
    const clients = Array.from({ length: 4 }, () => world.client({ store }))
    const waits = clients.flatMap((leases, n) => KEYS.slice(0, 600).map((key) => track(leases.acquire(n + key))))
    await world.clock.advance(600)
    expect(countResolved(waits)).toBe(2_400)
    expect(seen.most).toBeGreaterThan(4 * 64)
    expect(seen.most).toBeLessThan(800) // The store needs 200 ms for 800 requests.
  })
})

describe('2,000 acquires at once', () => {
  it.each([
    [8_000, { callTimeoutMs: 2_000 }],
    [17_000, {}],
  ])('all acquires fail within %i ms if the store does not answer, with the options %j', async (withinMs, options) => {
    const { clock, net, client } = createClientFixture()
    const leases = client(options)
    net.hang()
    const waits = KEYS.map((key) => track(leases.tryAcquire(key)))
    await clock.advance(withinMs)
    expect(waits.filter(({ state: is }) => is() === 'rejected')).toHaveLength(KEYS.length)
    expect(waits.at(-1)?.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('all acquires fail without a stack overflow if the store throws synchronously', async () => {
    const { clock, memory, client } = createClientFixture()
    const acquire = () => {
      throw new StoreError('not today', { outcome: 'none' })
    }
    const leases = client({ store: { ...memory, acquire } })
    const waits = Array.from({ length: 20_000 }, (_, i) => track(leases.tryAcquire(`k${i}`)))
    await clock.settle()
    expect(waits.filter(({ state: is }) => is() === 'rejected')).toHaveLength(20_000)
  })
})
