// The outcome of a scheduled run is recorded and reported: after a shutdown, a crash, a failure, or a run that hangs.
import { beforeEach, expect, it } from 'vitest'
import { type CurrentRun, type ScheduleOptions, StoreError } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, MIDNIGHT, type Node } from '../cluster.js'

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000]
let cluster: Cluster
let starts: { minute: number; node: Node }[]
beforeEach(() => {
  cluster = new Cluster()
  starts = []
})

type Work = (run: CurrentRun, node: Node) => unknown
const lasting =
  (ms: number): Work =>
  ({ signal }, { process }) =>
    process.wait(ms, signal)
const hangsOnce: Work = () => starts.length === 1 && new Promise(() => {})
const minutes = () => starts.map(({ minute }) => minute)
const advanceTo = (minute: number) => cluster.advance(minute * MINUTE - cluster.time.nowMs)
const silent = () => cluster.start({ onEvent: undefined })
const shown = async () => (await cluster.advanceUntilSettled(cluster.start().leases.inspect('report'))).schedule
const reasons = () => cluster.events('run-interrupted').map(({ because }) => because)

function worker(
  work: Work,
  { everyMs = MINUTE, ...options }: ScheduleOptions & { everyMs?: number } = {},
  node = cluster.start(),
) {
  const task = node.leases.schedule('report', everyMs, options, (run) => {
    starts.push({ minute: (run.scheduledFor.getTime() - MIDNIGHT) / MINUTE, node })
    return work(run, node)
  })
  return { ...node, task }
}

it('inspect shows the next run of a new job, then the run that is going, then its outcome', async () => {
  const { name } = worker(lasting(5_000))
  await advanceTo(0.5)
  expect(await shown()).toEqual({ lastRun: undefined, nextRun: new Date(MIDNIGHT + MINUTE) })
  await advanceTo(1.05)
  const run = { scheduledFor: new Date(MIDNIGHT + MINUTE), startedAt: expect.any(Date), holder: name }
  const nextRun = new Date(MIDNIGHT + 2 * MINUTE)
  expect(await shown()).toEqual({ lastRun: run, nextRun })
  await advanceTo(1.5)
  expect(await shown()).toEqual({ lastRun: { ...run, durationMs: 5_000, outcome: 'ok' }, nextRun })
})

it("list shows a stopped schedule under its name, in order, and keeps the user's keys of the same form", async () => {
  const { task, leases } = worker(lasting(1))
  leases.partition('orders', { count: 1 })
  await advanceTo(1.5)
  await cluster.advanceUntilSettled(task.stop())
  await cluster.advanceUntilSettled(
    leases.acquire(['page#last', 'report 2', 'report#a', 'reports'], { meta: { last: 1 } }),
  )
  const keys = async (prefix: string) => {
    const found: string[] = []
    for await (const { key, schedule } of leases.list({ prefix })) found.push(schedule ? `${key} (schedule)` : key)
    return found
  }
  const all = ['orders#0', 'orders#members', 'page#last', 'report (schedule)', 'report 2', 'report#a', 'reports']
  expect(await cluster.advanceUntilSettled(keys(''))).toEqual(all)
  expect(await cluster.advanceUntilSettled(keys('report#'))).toEqual(['report#a'])
})

it('a healthy job prints nothing, also at a shutdown between two runs', async () => {
  const printed = captureWarnings()
  const [first] = [worker(lasting(20_000), {}, silent()), worker(lasting(20_000), {}, silent())]
  await advanceTo(2.5)
  await cluster.advanceUntilSettled(first.leases.close())
  await advanceTo(4.5)
  expect([minutes(), printed]).toEqual([[1, 2, 3, 4], []])
})

it('a failed run is recorded, and its warning has the causes and the command that reruns it', async () => {
  const printed = captureWarnings()
  worker(() => Promise.reject(new Error('fetch failed', { cause: new Error('certificate has expired') })), {}, silent())
  await advanceTo(1.5)
  expect((await shown())?.lastRun?.outcome).toBe('failed')
  expect(printed).toEqual([expect.stringMatching(/"report" failed: fetch failed; caused by: certificate has expired/)])
  expect(printed[0]).toContain('`holdfast run-now report --scheduled-for 2026-01-01T00:01:00.000Z`')
})

it('a process whose run failed lets the others win, although its clock is ahead', async () => {
  const healthy = worker(lasting(1))
  worker(() => Promise.reject(new Error('disk full')), {}, cluster.start({ aheadMs: 100 }))
  await advanceTo(10.5)
  expect(starts.map(({ node }) => node.name === healthy.name)).toEqual([false, ...Array(9).fill(true)])
})

it('an only process that keeps failing still runs at every time, even with maxLateMs 0', async () => {
  worker(() => Promise.reject(new Error('disk full')), { maxLateMs: 0 })
  await advanceTo(10.5)
  expect(minutes()).toEqual([1, 2, 3, 4, 5, 6, 7, 8, 9, 10])
})

it('a run that close cuts off is printed and recorded, and not repeated', async () => {
  const printed = captureWarnings()
  const { leases } = worker(lasting(20_000), {}, silent())
  await advanceTo(1.1)
  await cluster.advanceUntilSettled(leases.close())
  worker(lasting(1), {}, silent())
  await advanceTo(1.9)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_RUN_INTERRUPTED: the run of "report" .* shut down/)])
  expect([minutes(), (await shown())?.lastRun?.outcome]).toEqual([[1], 'interrupted'])
})

it('a crash during a run is reported once by the other processes, before the next time', async () => {
  for (let i = 0; i < 3; i++) worker(lasting(10 * MINUTE), { everyMs: HOUR })
  await advanceTo(61)
  starts[0]?.node.process.crash()
  await advanceTo(62)
  expect(cluster.events('run-interrupted')).toMatchObject([{ because: 'crash', holder: starts[0]?.node.name }])
  expect((await shown())?.lastRun).toMatchObject({ outcome: 'interrupted', durationMs: undefined })
})

it('inspect shows a run as interrupted once its only process has died', async () => {
  const { process } = worker(lasting(50_000))
  await advanceTo(1.1)
  process.crash()
  await advanceTo(1.9)
  expect((await shown())?.lastRun?.outcome).toBe('interrupted')
})

it('a run is finished although five shutdowns in a row interrupt it', async () => {
  for (let i = 0; i < 6; i++) worker(lasting(10 * MINUTE), { everyMs: HOUR, restartInterrupted: true })
  await advanceTo(61)
  for (let i = 0; i < 5; i++) {
    await cluster.advanceUntilSettled((starts.at(-1) as { node: Node }).node.leases.close())
    await cluster.advance(20_000)
  }
  await advanceTo(80)
  expect([minutes(), reasons()]).toEqual([Array(6).fill(60), Array(5).fill('shutdown')])
  expect((await shown())?.lastRun?.outcome).toBe('ok')
})

it('a run that is interrupted three times is given up, with one report', async () => {
  const printed = captureWarnings()
  for (let i = 0; i < 2; i++)
    worker(lasting(HOUR), { everyMs: HOUR, restartInterrupted: true, maxHoldMs: MINUTE }, silent())
  await advanceTo(90)
  expect(minutes()).toEqual([60, 60, 60])
  expect(printed.filter((line) => line.includes('GIVEN_UP'))).toEqual([expect.stringContaining('interrupted 3 times')])
  expect((await shown())?.lastRun?.outcome).toBe('given-up')
})

it.each([
  [undefined, 1],
  [3 * DAY, 2],
])('2.5 days after an interruption, with maxLateMs %s the run has %i starts', async (maxLateMs, count) => {
  const options = { everyMs: 7 * DAY, restartInterrupted: true, maxLateMs }
  const first = worker(lasting(HOUR), options)
  await cluster.advanceUntil(() => starts.length === 1, 8 * DAY)
  await cluster.advanceUntilSettled(first.leases.close())
  await cluster.advance(2.5 * DAY)
  worker(lasting(1), options)
  await cluster.advance(MINUTE)
  expect([starts.length, cluster.events('run-given-up').length]).toEqual([count, 2 - count])
})

it.each([
  [true, [1], 'ok'],
  [false, [1, 1], 'ok'],
])('a run that ends after the abort and calls markDone (%s) has the starts %j', async (marks, expected, outcome) => {
  const work: Work = async (run, { process }) => {
    await process.wait(5_000)
    if (marks) run.markDone()
  }
  const first = worker(work, { restartInterrupted: true })
  await advanceTo(1.01)
  await cluster.advanceUntilSettled(first.leases.close())
  worker(work, { restartInterrupted: true })
  await advanceTo(1.9)
  expect([minutes(), (await shown())?.lastRun?.outcome]).toEqual([expected, outcome])
})

it.each([
  ['close', 8_000, 'ok', 8_000],
  ['stop', 8_000, 'ok', 8_000],
  ['stop', 30_000, 'interrupted', 9_000],
  ['a short close', 8_000, 'interrupted', 4_500],
])('with finishOnShutdown, after %s a run of %i ms is %s', async (how, workMs, outcome, tookMs) => {
  const { leases, task, process } = worker(lasting(workMs), { finishOnShutdown: true })
  await cluster.advanceUntil(() => starts.length === 1)
  await cluster.advanceUntilSettled(
    how === 'stop' ? task.stop() : leases.close(how === 'close' ? {} : { drainMs: 5_000 }),
  )
  expect((await shown())?.lastRun).toMatchObject({ outcome, durationMs: expect.closeTo(tookMs, -2) })
  expect(process.keepsAlive).toBe(false)
})

it('a run that crashes after markDone is not restarted', async () => {
  const work: Work = (run) => new Promise(() => run.markDone())
  const { process } = worker(work, { restartInterrupted: true })
  await advanceTo(1.1)
  process.crash()
  worker(work, { restartInterrupted: true })
  await advanceTo(1.9)
  expect([minutes(), (await shown())?.lastRun?.outcome, reasons()]).toEqual([[1], 'ok', []])
})

it('a run that throws after markDone is recorded as failed, and a mark after the end changes nothing', async () => {
  worker(async (run, { process }) => {
    if (starts.length === 1) run.markDone()
    await process.wait(1_000)
    void process.wait(0).then(run.markDone)
    throw new Error('disk full')
  })
  for (const minute of [1.5, 2.5]) {
    await advanceTo(minute)
    expect((await shown())?.lastRun).toMatchObject({ outcome: 'failed', durationMs: 1_000 })
  }
})

/** Starts a worker whose store goes down for two minutes as its first run ends. */
function workerInOutage(work: Work) {
  let untilMs = 0
  const node = cluster.start({
    faults: () => (cluster.time.nowMs < untilMs ? { dropBefore: 'error' } : { delayBeforeMs: 1 }),
  })
  const failing: Work = (run, own) => {
    untilMs ||= cluster.time.nowMs + 2 * MINUTE
    return work(run, own)
  }
  worker(failing, { everyMs: HOUR, restartInterrupted: true }, node)
}

it.each<[string, Work]>([
  ['ok', () => {}],
  ['ok', (run) => run.markDone()],
  ['failed', () => Promise.reject(new Error('disk full'))],
])(
  'the outcome %s is stored after an outage that outlasts the lease, and the run is not repeated (%#)',
  async (outcome, work) => {
    workerInOutage(work)
    await advanceTo(70)
    expect([minutes(), (await shown())?.lastRun?.outcome, reasons()]).toEqual([[60], outcome, []])
  },
)

it("a late outcome does not replace the record of another process's restart", async () => {
  workerInOutage(() => {})
  await advanceTo(60.1)
  const { name } = worker(lasting(1), { everyMs: HOUR, restartInterrupted: true })
  await advanceTo(70)
  expect([minutes(), (await shown())?.lastRun?.holder]).toEqual([[60, 60], name])
})

it('a run that becomes too late while a slow store grants its lease is reported as skipped', async () => {
  worker(() => {}, { maxLateMs: 0 }, cluster.start({ faults: () => ({ delayAfterMs: 3_000 }) }))
  await advanceTo(2.5)
  expect([minutes(), cluster.events('run-skipped').length]).toEqual([[], 2])
})

it('a run that becomes too late while its lease is acquired is reported even if the store then fails', async () => {
  const first = worker(() => {})
  await advanceTo(0.5)
  first.process.crash()
  await advanceTo(1.3)
  const slow = cluster.start()
  slow.network.next('acquire', { delayAfterMs: 3_000 })
  worker(() => {}, { maxLateMs: 20_000 }, slow)
  await advanceTo(1.32)
  expect(cluster.events('run-skipped')).toEqual([])
  slow.network.always('any', { dropBefore: 'error' })
  await advanceTo(1.5)
  expect([minutes(), cluster.events('run-skipped')]).toMatchObject([[], [{ because: 'too-late' }]])
})

it('with finishOnShutdown, a lost lease aborts the run at once', async () => {
  worker(lasting(50_000), { finishOnShutdown: true })
  await advanceTo(1.01)
  await cluster.store.revoke('report', { force: true })
  await advanceTo(1.3)
  expect(reasons()).toContain('lease-ended')
})

it('each time that passes during a hung run is reported when it passes, and printed without a listener', async () => {
  worker(hangsOnce)
  await advanceTo(2.01)
  expect(cluster.events('run-skipped')).toMatchObject([{ because: 'still-running' }])
  await advanceTo(4.01)
  expect(cluster.events('run-skipped')).toHaveLength(3)

  const printed = captureWarnings()
  silent().leases.schedule('other', MINUTE, () => new Promise(() => {}))
  await advanceTo(6.01)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_RUN_SKIPPED: the run of "other" .* still in progress/)])
})

it('with maxHoldMs, a hung run is reported, and its process goes on with later runs', async () => {
  const printed = captureWarnings()
  worker(hangsOnce, { maxHoldMs: 30_000 }, silent())
  await advanceTo(4.5)
  expect(minutes()).toEqual([1, 2, 3, 4])
  const codes = printed.map((line) => line.split(':')[0])
  expect(codes).toEqual(['HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE', 'HOLDFAST_RUN_INTERRUPTED'])
})

it('without maxHoldMs, a process starts no second run beside one that has lost its lease', async () => {
  worker(hangsOnce)
  await advanceTo(1.1)
  await cluster.store.withdraw('report', (await cluster.store.inspect('report'))?.claim ?? '')
  await advanceTo(4.5)
  expect([minutes(), cluster.events('work-overdue').length]).toEqual([[1], 1])
})

it('a second schedule of the same name in one client is reported, unless the first was stopped', async () => {
  const node = cluster.start()
  await cluster.advanceUntilSettled(worker(lasting(1), {}, node).task.stop())
  worker(lasting(1), {}, node)
  expect(cluster.events('schedule-misconfigured')).toEqual([])
  worker(lasting(1), {}, node)
  expect(cluster.events('schedule-misconfigured')).toMatchObject([{ key: 'report' }])
})

it('a job whose record the store refuses for good does not run, and the refusal is reported', async () => {
  const { store } = cluster
  const refusal = new StoreError('permission denied', { outcome: 'none', permanent: true })
  cluster.store = {
    ...store,
    acquire: (request) => (request.key === 'report#last' ? Promise.reject(refusal) : store.acquire(request)),
  }
  worker(() => {})
  await advanceTo(2)
  expect(starts).toEqual([])
  expect(cluster.events('work-failed')[0]).toMatchObject({ key: 'report', cause: refusal })
})
