// @module-tag unit
// The API server does not expire Leases, so a new process must itself see a Lease go unrenewed for one TTL (30 s by
// default). It must take over from a dead holder and never from a live one, even if its clock is wrong.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createSkewedClock, createVirtualApi } from '../virtual-api.js'

const HOUR_MS = 3_600_000

function setUp() {
  const { clock, api } = createVirtualApi()
  let processCount = 0

  /** With `knowsServerTime`, the API client reports the server's time, as the in-cluster client does. */
  const startProcess = ({ aheadMs = 0, knowsServerTime = false } = {}) => {
    const options = { clock: createSkewedClock(clock, { aheadMs }), random: seededRandom(++processCount) }
    const processApi = knowsServerTime ? { ...api, serverTimeMs: clock.wallMs() } : api
    const store = kubernetesStore(processApi, { namespace: 'default', ...options })
    return createLeases({ store, ...options })
  }

  /** Returns whether the acquire succeeds, and how long it takes. */
  const measure = async (acquiring: Promise<unknown>) => {
    const startMs = clock.monoMs()
    const isGranted = (await clock.advanceUntil(acquiring.catch(() => null))) !== null
    return { isGranted, seconds: Math.round((clock.monoMs() - startMs) / 1_000) }
  }

  return { clock, startProcess, measure }
}

it.each([
  [0, 0],
  [0, 10_000],
  [2 * HOUR_MS, 0],
  [-2 * HOUR_MS, 0],
])(
  'a new process with a clock %i ms ahead and waitMs %i takes over from a dead holder after one TTL',
  async (aheadMs, waitMs) => {
    const { clock, startProcess, measure } = setUp()
    await clock.advanceUntil(startProcess().acquire('k', { renew: false }))
    await clock.advance(60_000)

    const result = await measure(startProcess({ aheadMs }).acquire('k', { waitMs }))

    expect(result).toEqual({ isGranted: true, seconds: 30 })
  },
)

it('tryAcquire in a new process fails immediately if the holder is alive', async () => {
  const { clock, startProcess, measure } = setUp()
  await clock.advanceUntil(startProcess().acquire('k'))
  await clock.advance(100_000)

  expect(await measure(startProcess().tryAcquire('k'))).toEqual({ isGranted: false, seconds: 0 })
})

it.each([2 * HOUR_MS, -2 * HOUR_MS])(
  'a new process with a clock %i ms ahead does not take over from a live holder',
  async (aheadMs) => {
    const { clock, startProcess, measure } = setUp()
    const lease = await clock.advanceUntil(startProcess().acquire('k'))

    const withServerTime = await measure(startProcess({ aheadMs, knowsServerTime: true }).tryAcquire('k'))
    expect(withServerTime).toEqual({ isGranted: false, seconds: 0 })

    // By the wrong clock alone, the Lease can look abandoned, so the attempt may last until the holder's next renewal.
    const withoutServerTime = await measure(startProcess({ aheadMs }).tryAcquire('k'))
    expect(withoutServerTime.isGranted).toBe(false)
    expect(withoutServerTime.seconds).toBeLessThanOrEqual(16)
    expect(lease.held).toBe(true)
  },
)

it('tryAcquire fails immediately while minHoldMs keeps the key, even with a wrong clock', async () => {
  const { clock, startProcess, measure } = setUp()
  await clock.advanceUntil(startProcess().hold('k', { minHoldMs: 60_000 }, () => {}))

  const result = await measure(startProcess({ aheadMs: -2 * HOUR_MS }).tryAcquire('k'))

  expect(result).toEqual({ isGranted: false, seconds: 0 })
})

it('exactly one of two new processes takes over from a dead holder', async () => {
  const { clock, startProcess, measure } = setUp()
  await clock.advanceUntil(startProcess().acquire('k', { renew: false }))
  await clock.advance(60_000)

  // Both processes start at the same virtual instant, so they finish waiting out the TTL together.
  const attempts = Promise.all([startProcess().tryAcquire('k'), startProcess().tryAcquire('k')])

  expect((await measure(attempts)).seconds).toBe(30)
  expect((await attempts).filter((lease) => lease !== null)).toHaveLength(1)
})

it("aborting the signal ends a tryAcquire that is waiting out a dead holder's TTL", async () => {
  const { clock, startProcess, measure } = setUp()
  await clock.advanceUntil(startProcess().acquire('k', { renew: false }))
  await clock.advance(60_000)
  const controller = new AbortController()
  clock.setTimer(3_000, () => controller.abort())

  const result = await measure(startProcess().tryAcquire('k', { signal: controller.signal }))

  expect(result).toEqual({ isGranted: false, seconds: 3 })
})
