// Schedules on machines with wrong clocks, and schedules that a deploy changes.
import { beforeEach, expect, it } from 'vitest'
import type { Schedule } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, MIDNIGHT } from '../cluster.js'

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000]
let cluster: Cluster
let minutes: number[]
beforeEach(() => {
  cluster = new Cluster()
  minutes = []
})

const advanceTo = (minute: number) => cluster.advance(minute * MINUTE - cluster.time.nowMs)
const tellsTime = () => {
  cluster.store = { ...cluster.store, timeMs: async () => MIDNIGHT + cluster.time.nowMs }
}
const dailyAt = (minute: number): Schedule => ({
  nextRun: (after) => new Date((Math.floor((+after - minute * MINUTE) / DAY) + 1) * DAY + minute * MINUTE),
})

function worker(when: Schedule, node = cluster.start()) {
  node.leases.schedule('report', when, (run) => minutes.push((+run.scheduledFor - MIDNIGHT) / MINUTE))
  return node
}

it.each([30 * MINUTE, 2 * HOUR, -30 * MINUTE, -2 * HOUR])(
  'a machine that is %i ms ahead warns, and each time runs once: beside it, on it alone, and after it',
  async (aheadMs) => {
    tellsTime()
    const printed = captureWarnings()
    const correct = worker(MINUTE)
    await advanceTo(1.5)
    const wrong = worker(MINUTE, cluster.start({ aheadMs, onEvent: undefined }))
    await advanceTo(3.5)
    await cluster.advanceUntilSettled(correct.leases.close())
    await advanceTo(5.5)
    await cluster.advanceUntilSettled(wrong.leases.close())
    worker(MINUTE)
    await advanceTo(7.5)
    expect(minutes).toEqual([1, 2, 3, 4, 5, 6, 7])
    expect(printed[0]).toMatch(
      aheadMs > 0 ? /CLOCK_SKEW: .* ahead of the store's/ : /CLOCK_SKEW: .* behind the store's/,
    )
    expect(cluster.events('clock-skew')).toEqual([])
  },
)

it.each([2 * HOUR, -2 * HOUR])('a clock that is stepped by %i ms between two runs changes no run', async (stepMs) => {
  tellsTime()
  const { process } = worker(MINUTE)
  await advanceTo(1.5)
  process.stepWall(stepMs)
  await advanceTo(4.5)
  expect(minutes).toEqual([1, 2, 3, 4])
})

it.each([2 * HOUR, -2 * HOUR])(
  "after the store's clock is corrected by %i ms, the next run is on time",
  async (stepMs) => {
    let offMs = -stepMs
    cluster.store = { ...cluster.store, timeMs: async () => MIDNIGHT + cluster.time.nowMs + offMs }
    const startsMs: number[] = []
    cluster.start().leases.schedule('report', dailyAt(180), () => startsMs.push(cluster.time.nowMs))
    await advanceTo(stepMs > 0 ? 10 : 59.9)
    offMs = 0
    await advanceTo(360)
    expect(startsMs).toEqual([expect.closeTo(180 * MINUTE, -3)])
  },
)

it.each([
  ['fail', 0, () => Promise.reject(new Error('refused'))],
  ['hang', 0, () => new Promise<number>(() => {})],
  ['hang', 2 * HOUR, () => new Promise<number>(() => {})],
])(
  "runs are on time if later readings of the store's clock %s, on a machine %i ms ahead",
  async (_, aheadMs, later) => {
    let readings = 0
    cluster.store = {
      ...cluster.store,
      timeMs: async () => (readings++ === 0 ? MIDNIGHT + cluster.time.nowMs : later()),
    }
    worker(MINUTE, cluster.start({ aheadMs }))
    await advanceTo(3.03)
    expect([minutes, cluster.events('work-failed')]).toEqual([[1, 2, 3], []])
  },
)

it('on a store without a time of day, a job that waits for a record from the future says so', async () => {
  const ahead = worker(MINUTE, cluster.start({ aheadMs: 30 * MINUTE }))
  await advanceTo(1.5)
  await cluster.advanceUntilSettled(ahead.leases.close())
  worker(MINUTE)
  await advanceTo(1.6)
  expect(cluster.events('clock-skew')[0]).toMatchObject({ key: 'report', skewMs: expect.closeTo(-29.5 * MINUTE, -3) })
})

/** The old process is up until `untilMinute`, and the new one from minute 50. */
async function deploy(before: Schedule, after: Schedule, untilMinute = 20) {
  const old = worker(before)
  await advanceTo(untilMinute)
  await cluster.advanceUntilSettled(old.leases.close())
  await advanceTo(50)
  const next = worker(after)
  await advanceTo(60)
  return next
}

it.each([
  ['moved to a time that has passed', 10, 30, [10]],
  ['unchanged, and its time was missed', 30, 30, [30]],
])('a daily job that is %s has the right runs', async (_, before, after, expected) => {
  await deploy(dailyAt(before), dailyAt(after))
  expect([minutes, cluster.events('run-skipped')]).toEqual([expected, []])
})

it('a job that is changed from daily to more often makes up for none of the new times', async () => {
  await deploy(dailyAt(15), 15 * MINUTE)
  await advanceTo(61)
  expect([minutes, cluster.events('run-skipped')]).toEqual([[15, 60], []])
})

it('the first time of a changed job is made up for if it passes during downtime', async () => {
  const next = await deploy(dailyAt(10), dailyAt(70))
  await cluster.advanceUntilSettled(next.leases.close())
  await advanceTo(80)
  worker(dailyAt(70))
  await advanceTo(81)
  expect(minutes).toEqual([10, 70])
})

it('a time that only the earlier schedule had, and missed, is reported', async () => {
  await deploy(dailyAt(30), dailyAt(40))
  expect(minutes).toEqual([])
  expect(cluster.events('run-skipped')).toMatchObject([{ scheduledFor: new Date(MIDNIGHT + 30 * MINUTE) }])
})

it('a record of an earlier version, which has no next time, is made up for', async () => {
  const meta = { last: MIDNIGHT }
  await cluster.store.acquire({ key: 'report#last', claim: 'old', holder: 'old', ttlMs: 3_650 * DAY, meta })
  await advanceTo(50)
  worker(dailyAt(30))
  await advanceTo(51)
  expect(minutes).toEqual([30])
})
