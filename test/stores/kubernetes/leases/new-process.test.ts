// A process that has just started takes over from a holder that is long dead, and never from one that lives.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createSkewedClock, createVirtualApi } from '../virtual-api.js'

const HOUR_MS = 3_600_000

function world() {
  const { clock, api } = createVirtualApi()
  let processes = 0
  const start = (aheadMs = 0, tellsTime = false) => {
    const own = { clock: createSkewedClock(clock, { aheadMs }), random: seededRandom(++processes) }
    const seen = tellsTime ? { ...api, serverTimeMs: clock.wallMs() } : api
    return createLeases({ store: kubernetesStore(seen, { namespace: 'default', ...own }), ...own, onEvent() {} })
  }
  /** Whether the acquire succeeds, and how long it takes. */
  const timed = async (acquiring: Promise<unknown>) => {
    const startMs = clock.monoMs()
    const isGranted = (await clock.advanceUntil(acquiring.catch(() => null))) !== null
    return { isGranted, seconds: Math.round((clock.monoMs() - startMs) / 1_000) }
  }
  return { clock, start, timed }
}

it.each([
  [0, 0],
  [0, 10_000],
  [2 * HOUR_MS, 0],
  [-2 * HOUR_MS, 0],
])('with a clock %i ms ahead and waitMs %i, a dead holder is watched for one ttl', async (aheadMs, waitMs) => {
  const { clock, start, timed } = world()
  await clock.advanceUntil(start().acquire('k', { renew: false }))
  await clock.advance(60_000)
  expect(await timed(start(aheadMs).acquire('k', { waitMs }))).toEqual({ isGranted: true, seconds: 30 })
})

it('a live holder refuses a single attempt at once', async () => {
  const { clock, start, timed } = world()
  await clock.advanceUntil(start().acquire('k'))
  await clock.advance(100_000)
  expect(await timed(start().tryAcquire('k'))).toEqual({ isGranted: false, seconds: 0 })
})

it.each([2 * HOUR_MS, -2 * HOUR_MS])('a clock %i ms ahead displaces no live holder', async (aheadMs) => {
  const { clock, start, timed } = world()
  const lease = await clock.advanceUntil(start().acquire('k'))
  expect(await timed(start(aheadMs, true).tryAcquire('k'))).toEqual({ isGranted: false, seconds: 0 })
  const untilHeartbeat = await timed(start(aheadMs).tryAcquire('k'))
  expect(untilHeartbeat.isGranted).toBe(false)
  expect(untilHeartbeat.seconds).toBeLessThanOrEqual(16)
  expect(lease.held).toBe(true)
})

it('a key that minHoldMs keeps taken is refused at once, whatever the clock says', async () => {
  const { clock, start, timed } = world()
  await clock.advanceUntil(start().hold('k', { minHoldMs: 60_000 }, () => {}))
  expect(await timed(start(-2 * HOUR_MS).tryAcquire('k'))).toEqual({ isGranted: false, seconds: 0 })
})

it('of two new processes that watch a dead holder, one gets the key', async () => {
  const { clock, start, timed } = world()
  await clock.advanceUntil(start().acquire('k', { renew: false }))
  await clock.advance(60_000)
  const both = Promise.all([start().tryAcquire('k'), start().tryAcquire('k')])
  expect((await timed(both)).seconds).toBe(30)
  expect((await both).filter((lease) => lease !== null)).toHaveLength(1)
})

it('a signal ends the watch of a dead holder', async () => {
  const { clock, start, timed } = world()
  await clock.advanceUntil(start().acquire('k', { renew: false }))
  await clock.advance(60_000)
  const controller = new AbortController()
  clock.setTimer(3_000, () => controller.abort())
  const { signal } = controller
  expect(await timed(start().tryAcquire('k', { signal }))).toEqual({ isGranted: false, seconds: 3 })
})
