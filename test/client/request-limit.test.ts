// With thousands of keys, requests go out as fast as the store answers. Each timeout counts from when it is sent.
import { describe, expect, it } from 'vitest'
import { type LeaseStore, StoreError } from '../../src/index.js'
import { setUp, track } from './world.js'

const KEYS = Array.from({ length: 2_000 }, (_, i) => `k${i}`)

/** A store that serves one request at a time, in `eachMs`. `most` is the peak number of requests in flight. */
function slow(world: ReturnType<typeof setUp>, eachMs: number) {
  const { clock, net } = world
  const seen = { most: 0, requests: [] as string[] }
  let [underWay, freeAtMs] = [0, 0]
  const served = async <Answer>(request: string, answer: () => Promise<Answer>) => {
    seen.requests.push(request)
    seen.most = Math.max(seen.most, ++underWay)
    freeAtMs = Math.max(freeAtMs, clock.monoMs()) + eachMs
    await new Promise<void>((resolve) => clock.setTimer(freeAtMs - clock.monoMs(), resolve))
    underWay--
    return await answer()
  }
  const store: LeaseStore = {
    ...net,
    acquire: (request, call) => served(`acquire ${request.key}`, () => net.acquire(request, call)),
    release: (grant, call) => served(`release ${grant.key}`, () => net.release(grant, call)),
  }
  return { store, seen }
}

describe('2,000 acquires at once on a store that needs ten seconds for them', () => {
  it('all keys are granted and released, although the call timeout is two seconds', async () => {
    const world = setUp()
    const { clock, client, eventsOf } = world
    const { store, seen } = slow(world, 5)
    const leases = client({ store })
    const waits = KEYS.map((key) => track(leases.acquire(key)))
    await clock.advance(5 * KEYS.length)
    expect(waits.filter(({ is }) => is() === 'resolved')).toHaveLength(KEYS.length)
    expect(seen.most).toBe(64)
    const last = waits.at(-1)?.value()
    expect(last?.remainingMs).toBeGreaterThan(26_000) // the ttl counts from when its request was sent
    const released = waits.map(({ value }) => track(value().release()))
    await clock.advance(5 * KEYS.length)
    expect(released.filter(({ is, value }) => is() === 'resolved' && value().is === 'released')).toHaveLength(
      KEYS.length,
    )
    expect(seen.requests).toHaveLength(2 * KEYS.length)
    expect(eventsOf('release-failed')).toEqual([])
    expect(clock.keepsAlive).toBe(false)
  })

  it('queued acquires delay neither the release nor the renewal of another lease', async () => {
    const world = setUp()
    const { clock, net, client } = world
    const { store, seen } = slow(world, 5)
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
    const world = setUp()
    const { clock, client, net } = world
    const { store, seen } = slow(world, 5)
    const leases = client({ store })
    const controller = new AbortController()
    const waits = KEYS.map((key, i) => track(leases.acquire(key, i < 1_000 ? {} : { signal: controller.signal })))
    controller.abort('enough')
    await clock.advance(5 * KEYS.length)
    expect(waits.filter(({ is }) => is() === 'resolved')).toHaveLength(1_000)
    expect(seen.requests).toHaveLength(1_000)
    expect(net.callsOf('withdraw')).toEqual([])
  })
})

describe('2,000 acquires at once', () => {
  it.each([
    [8_000, { callTimeoutMs: 2_000 }],
    [17_000, {}],
  ])('all acquires fail within %i ms if the store does not answer, with the options %j', async (withinMs, options) => {
    const { clock, net, client } = setUp()
    const leases = client(options)
    net.hang()
    const waits = KEYS.map((key) => track(leases.tryAcquire(key)))
    await clock.advance(withinMs)
    expect(waits.filter(({ is }) => is() === 'rejected')).toHaveLength(KEYS.length)
    expect(waits.at(-1)?.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('all acquires fail without a stack overflow if the store throws synchronously', async () => {
    const { clock, memory, client } = setUp()
    const acquire = () => {
      throw new StoreError('not today', { outcome: 'none' })
    }
    const leases = client({ store: { ...memory, acquire } })
    const waits = Array.from({ length: 20_000 }, (_, i) => track(leases.tryAcquire(`k${i}`)))
    await clock.settle()
    expect(waits.filter(({ is }) => is() === 'rejected')).toHaveLength(20_000)
  })
})
