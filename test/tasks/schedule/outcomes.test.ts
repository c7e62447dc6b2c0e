// @module-tag isolated
// The outcome of a scheduled run is recorded and reported: after a shutdown, a crash, a failure, or a run that hangs.
// The tests run in virtual time, which starts at midnight. The job runs every minute unless a test sets `everyMs`.
import { beforeEach, expect, it } from 'vitest'
import { type CurrentRun, type ScheduleOptions, StoreError } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, MIDNIGHT, type Node } from '../cluster.js'

const MINUTE = 60_000
const HOUR = 3_600_000
const DAY = 86_400_000

let cluster: Cluster
/** Each start of the job's function, with its scheduled time in minutes after midnight. */
let starts: { minute: number; node: Node }[]
beforeEach(() => {
  cluster = new Cluster()
  starts = []
})

type Work = (run: CurrentRun, node: Node) => unknown
/** Work that takes `ms`, or ends earlier if its signal aborts. */
const workFor =
  (ms: number): Work =>
  ({ signal }, { process }) =>
    process.wait(ms, signal)
const hangOnFirstStart: Work = () => starts.length === 1 && new Promise(() => {})

const advanceToMinute = (minute: number) => cluster.advance(minute * MINUTE - cluster.time.nowMs)

const scheduledMinutes = () => starts.map(({ minute }) => minute)
const interruptionReasons = () => cluster.events('run-interrupted').map(({ because }) => because)
const inspectSchedule = async () =>
  (await cluster.advanceUntilSettled(cluster.start().leases.inspect('report'))).schedule

function startWorker(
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

it('inspect shows the next run of a new job, then the run in progress, and then its outcome', async () => {
  const { name } = startWorker(workFor(5_000))

  await advanceToMinute(0.5)
  expect(await inspectSchedule()).toEqual({ lastRun: undefined, nextRun: new Date(MIDNIGHT + MINUTE) })

  await advanceToMinute(1.05)
  const run = { scheduledFor: new Date(MIDNIGHT + MINUTE), startedAt: expect.any(Date), holder: name }
  const nextRun = new Date(MIDNIGHT + 2 * MINUTE)
  expect(await inspectSchedule()).toEqual({ lastRun: run, nextRun })

  await advanceToMinute(1.5)
  expect(await inspectSchedule()).toEqual({ lastRun: { ...run, durationMs: 5_000, outcome: 'ok' }, nextRun })
})

it('list shows a stopped schedule in key order under its name, and keeps locks that resemble its records', async () => {
  const { task, leases } = startWorker(workFor(1))
  leases.partition('orders', { count: 1 })
  await advanceToMinute(1.5)
  await cluster.advanceUntilSettled(task.stop())

  // 'page#last' looks like the record of a schedule. The other locks sort before or after the real one, 'report#last'.
  await cluster.advanceUntilSettled(
    leases.acquire(['page#last', 'report 2', 'report#a', 'reports'], { meta: { last: 1 } }),
  )
  const listKeys = async (prefix: string) => {
    const keys: string[] = []
    for await (const { key, schedule } of leases.list({ prefix })) keys.push(schedule ? `${key} (schedule)` : key)
    return keys
  }

  const allKeys = ['orders#0', 'orders#members', 'page#last', 'report (schedule)', 'report 2', 'report#a', 'reports']
  expect(await cluster.advanceUntilSettled(listKeys(''))).toEqual(allKeys)
  expect(await cluster.advanceUntilSettled(listKeys('report#'))).toEqual(['report#a'])
})

it('a healthy job prints no warning, even if a process shuts down between two runs', async () => {
  const warnings = captureWarnings()
  const firstWorker = startWorker(workFor(20_000), {}, cluster.start())
  startWorker(workFor(20_000), {}, cluster.start())

  await advanceToMinute(2.5)
  await cluster.advanceUntilSettled(firstWorker.leases.close())
  await advanceToMinute(4.5)

  expect(scheduledMinutes()).toEqual([1, 2, 3, 4])
  expect(warnings).toEqual([])
})

it('a failed run is recorded, and its warning has the chain of causes and the command that reruns it', async () => {
  const warnings = captureWarnings()
  const fail = () => Promise.reject(new Error('fetch failed', { cause: new Error('certificate has expired') }))
  startWorker(fail, {}, cluster.start())

  await advanceToMinute(1.5)

  expect((await inspectSchedule())?.lastRun?.outcome).toBe('failed')
  expect(warnings).toEqual([expect.stringMatching(/"report" failed: fetch failed; caused by: certificate has expired/)])
  expect(warnings[0]).toContain('`holdfast run-now report --scheduled-for 2026-01-01T00:01:00.000Z`')
})

it('a process whose run failed leaves the next runs to a healthy one, although its clock is ahead', async () => {
  const healthy = startWorker(workFor(1))
  startWorker(() => Promise.reject(new Error('disk full')), {}, cluster.start({ aheadMs: 100 }))

  await advanceToMinute(10.5)

  const ranOnHealthy = starts.map(({ node }) => node.name === healthy.name)
  expect(ranOnHealthy).toEqual([false, ...Array(9).fill(true)])
})

it('a single process whose runs keep failing still starts every run, even with maxLateMs 0', async () => {
  startWorker(() => Promise.reject(new Error('disk full')), { maxLateMs: 0 })

  await advanceToMinute(10.5)

  expect(scheduledMinutes()).toEqual([1, 2, 3, 4, 5, 6, 7, 8, 9, 10])
})

it('a run that close interrupts prints a warning, is recorded as interrupted, and is not repeated', async () => {
  const warnings = captureWarnings()
  const { leases } = startWorker(workFor(20_000), {}, cluster.start())
  await advanceToMinute(1.1)

  await cluster.advanceUntilSettled(leases.close())
  startWorker(workFor(1), {}, cluster.start())
  await advanceToMinute(1.9)

  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_RUN_INTERRUPTED: the run of "report" .* shut down/)])
  expect(scheduledMinutes()).toEqual([1])
  expect((await inspectSchedule())?.lastRun?.outcome).toBe('interrupted')
})

it('a crash during a run is reported once by the other processes, without waiting for the next run', async () => {
  for (let i = 0; i < 3; i++) startWorker(workFor(10 * MINUTE), { everyMs: HOUR })
  await advanceToMinute(61)

  starts[0]?.node.process.crash()
  await advanceToMinute(62)

  expect(cluster.events('run-interrupted')).toMatchObject([{ because: 'crash', holder: starts[0]?.node.name }])
  expect((await inspectSchedule())?.lastRun).toMatchObject({ outcome: 'interrupted', durationMs: undefined })
})

it('inspect shows a crashed run as interrupted, although no process is left to record the crash', async () => {
  const { process } = startWorker(workFor(50_000))
  await advanceToMinute(1.1)

  process.crash()
  await advanceToMinute(1.9)

  expect((await inspectSchedule())?.lastRun?.outcome).toBe('interrupted')
})

it('with restartInterrupted, a run finishes although five shutdowns in a row interrupt it', async () => {
  for (let i = 0; i < 6; i++) startWorker(workFor(10 * MINUTE), { everyMs: HOUR, restartInterrupted: true })
  await advanceToMinute(61)

  for (let i = 0; i < 5; i++) {
    const { node: runningNode } = starts.at(-1) as { node: Node }
    await cluster.advanceUntilSettled(runningNode.leases.close())
    await cluster.advance(20_000)
  }
  await advanceToMinute(80)

  expect(scheduledMinutes()).toEqual(Array(6).fill(60))
  expect(interruptionReasons()).toEqual(Array(5).fill('shutdown'))
  expect((await inspectSchedule())?.lastRun?.outcome).toBe('ok')
})

it('a run that maxHoldMs interrupts three times is given up, with one warning', async () => {
  const warnings = captureWarnings()
  for (let i = 0; i < 2; i++)
    startWorker(workFor(HOUR), { everyMs: HOUR, restartInterrupted: true, maxHoldMs: MINUTE }, cluster.start())

  await advanceToMinute(90)

  expect(scheduledMinutes()).toEqual([60, 60, 60])
  expect(warnings.filter((line) => line.includes('GIVEN_UP'))).toEqual([expect.stringContaining('interrupted 3 times')])
  expect((await inspectSchedule())?.lastRun?.outcome).toBe('given-up')
})

// An interrupted run restarts within one day or `maxLateMs`, whichever is longer.
it.each([
  ['is given up by default', undefined, 1, 1],
  ['restarts if maxLateMs is three days', 3 * DAY, 2, 0],
])('a run that was interrupted 2.5 days ago %s', async (_, maxLateMs, startCount, givenUpCount) => {
  const options = { everyMs: 7 * DAY, restartInterrupted: true, maxLateMs }
  const firstWorker = startWorker(workFor(HOUR), options)
  await cluster.advanceUntil(() => starts.length === 1, 8 * DAY)
  await cluster.advanceUntilSettled(firstWorker.leases.close())

  await cluster.advance(2.5 * DAY)
  startWorker(workFor(1), options)
  await cluster.advance(MINUTE)

  expect(starts).toHaveLength(startCount)
  expect(cluster.events('run-given-up')).toHaveLength(givenUpCount)
})

it.each([
  [true, [1]],
  [false, [1, 1]],
])(
  'a run that finishes after a shutdown has aborted it restarts unless it calls markDone (markDone: %s)',
  async (callsMarkDone, expectedMinutes) => {
    const ignoreAbort: Work = async (run, { process }) => {
      await process.wait(5_000)
      if (callsMarkDone) run.markDone()
    }
    const firstWorker = startWorker(ignoreAbort, { restartInterrupted: true })
    await advanceToMinute(1.01)

    await cluster.advanceUntilSettled(firstWorker.leases.close())
    startWorker(ignoreAbort, { restartInterrupted: true })
    await advanceToMinute(1.9)

    expect(scheduledMinutes()).toEqual(expectedMinutes)
    expect((await inspectSchedule())?.lastRun?.outcome).toBe('ok')
  },
)

// A run gets 90% of `drainMs`, which is 10 s by default.
it.each([
  ['close', 8_000, 'ok', 8_000],
  ['stop', 8_000, 'ok', 8_000],
  ['stop', 30_000, 'interrupted', 9_000],
  ['close with a drainMs of 5 s', 8_000, 'interrupted', 4_500],
])('with finishOnShutdown, after %s, a run of %i ms ends as %s', async (shutdown, workMs, outcome, durationMs) => {
  const { leases, task, process } = startWorker(workFor(workMs), { finishOnShutdown: true })
  await cluster.advanceUntil(() => starts.length === 1)

  await cluster.advanceUntilSettled(
    shutdown === 'stop' ? task.stop() : leases.close(shutdown === 'close' ? {} : { drainMs: 5_000 }),
  )

  // A precision of -2 allows a difference of 50 ms.
  expect((await inspectSchedule())?.lastRun).toMatchObject({ outcome, durationMs: expect.closeTo(durationMs, -2) })
  expect(process.keepsAlive).toBe(false)
})

it('a run that crashes after markDone counts as successful, and is not restarted', async () => {
  const markDoneAndHang: Work = (run) => new Promise(() => run.markDone())
  const { process } = startWorker(markDoneAndHang, { restartInterrupted: true })
  await advanceToMinute(1.1)

  process.crash()
  startWorker(markDoneAndHang, { restartInterrupted: true })
  await advanceToMinute(1.9)

  expect(scheduledMinutes()).toEqual([1])
  expect((await inspectSchedule())?.lastRun?.outcome).toBe('ok')
  expect(interruptionReasons()).toEqual([])
})

it('a run that throws is recorded as failed, whether markDone is called before or after that', async () => {
  // The first run calls `markDone` at its start. Both runs call it just after they have thrown.
  startWorker(async (run, { process }) => {
    if (starts.length === 1) run.markDone()
    await process.wait(1_000)
    void process.wait(0).then(run.markDone)
    throw new Error('disk full')
  })

  for (const minute of [1.5, 2.5]) {
    await advanceToMinute(minute)
    expect((await inspectSchedule())?.lastRun).toMatchObject({ outcome: 'failed', durationMs: 1_000 })
  }
})

/** Starts an hourly worker that cannot reach the store for two minutes from its first run, so its lease expires. */
function startWorkerWithOutage(work: Work) {
  let outageEndsAtMs = 0
  const node = cluster.start({
    faults: () => (cluster.time.nowMs < outageEndsAtMs ? { dropBefore: 'error' } : { delayBeforeMs: 1 }),
  })
  const beginOutageAndWork: Work = (run, runningNode) => {
    outageEndsAtMs ||= cluster.time.nowMs + 2 * MINUTE
    return work(run, runningNode)
  }
  startWorker(beginOutageAndWork, { everyMs: HOUR, restartInterrupted: true }, node)
}

it.each<[string, Work]>([
  ['ok', () => {}],
  ['ok', (run) => run.markDone()],
  ['failed', () => Promise.reject(new Error('disk full'))],
])(
  'the outcome %s is stored after an outage that outlasts the lease, and the run is not repeated (%#)',
  async (outcome, work) => {
    startWorkerWithOutage(work)

    await advanceToMinute(70)

    expect(scheduledMinutes()).toEqual([60])
    expect((await inspectSchedule())?.lastRun?.outcome).toBe(outcome)
    expect(interruptionReasons()).toEqual([])
  },
)

it("an outcome that an outage has delayed does not overwrite the record of another process's restart", async () => {
  startWorkerWithOutage(() => {})
  await advanceToMinute(60.1)

  // The second worker finds a run without an outcome, and restarts it when its lease expires, before the outage ends.
  const secondWorker = startWorker(workFor(1), { everyMs: HOUR, restartInterrupted: true })
  await advanceToMinute(70)

  expect(scheduledMinutes()).toEqual([60, 60])
  expect((await inspectSchedule())?.lastRun?.holder).toBe(secondWorker.name)
})

it('a run that becomes too late while a slow store grants its lease is reported as skipped', async () => {
  // Even with `maxLateMs: 0`, a run may be 5 s late. Reading the records takes 3 s, and acquiring the lease another 3 s.
  startWorker(() => {}, { maxLateMs: 0 }, cluster.start({ faults: () => ({ delayAfterMs: 3_000 }) }))

  await advanceToMinute(2.5)

  expect(scheduledMinutes()).toEqual([])
  expect(cluster.events('run-skipped')).toHaveLength(2)
})

it('a run that becomes too late while its lease is acquired is reported even if the store then fails', async () => {
  const firstWorker = startWorker(() => {})
  await advanceToMinute(0.5)
  firstWorker.process.crash()

  // The next worker comes up 18 s after the run was due. Its grant takes another 3 s, which exceeds `maxLateMs`.
  await advanceToMinute(1.3)
  const slowNode = cluster.start()
  slowNode.network.next('acquire', { delayAfterMs: 3_000 })
  startWorker(() => {}, { maxLateMs: 20_000 }, slowNode)
  await advanceToMinute(1.32)
  expect(cluster.events('run-skipped')).toEqual([])

  // The grant is on its way, and all later calls fail.
  slowNode.network.always('any', { dropBefore: 'error' })
  await advanceToMinute(1.5)
  expect(scheduledMinutes()).toEqual([])
  expect(cluster.events('run-skipped')).toMatchObject([{ because: 'too-late' }])
})

it('with finishOnShutdown, a lost lease still aborts the run without giving it time to finish', async () => {
  startWorker(workFor(50_000), { finishOnShutdown: true })
  await advanceToMinute(1.01)

  await cluster.store.revoke('report', { force: true })
  await advanceToMinute(1.3) // shortly after the renewal, 15 s into the run, has revealed the loss

  expect(interruptionReasons()).toContain('lease-ended')
})

it('each run that comes due during a hung run is reported as skipped right away, by an event and a warning', async () => {
  const warnings = captureWarnings()
  startWorker(hangOnFirstStart)
  await advanceToMinute(2.01)
  expect(cluster.events('run-skipped')).toMatchObject([{ because: 'still-running' }])
  await advanceToMinute(4.01)
  expect(cluster.events('run-skipped')).toHaveLength(3)
  expect(warnings[0]).toMatch(/^HOLDFAST_RUN_SKIPPED: the run of .* still in progress/)
})

it('with maxHoldMs, a hung run is reported, and its process continues with later runs', async () => {
  const warnings = captureWarnings()
  startWorker(hangOnFirstStart, { maxHoldMs: 30_000 }, cluster.start())

  await advanceToMinute(4.5)

  expect(scheduledMinutes()).toEqual([1, 2, 3, 4])
  const warningCodes = warnings.map((line) => line.split(':')[0])
  expect(warningCodes).toEqual(['HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE', 'HOLDFAST_RUN_INTERRUPTED'])
})

it('without maxHoldMs, a process starts no other run while a run that has lost its lease still hangs', async () => {
  startWorker(hangOnFirstStart)
  await advanceToMinute(1.1)

  await cluster.store.withdraw('report', (await cluster.store.inspect('report'))?.claim ?? '')
  await advanceToMinute(4.5)

  expect(scheduledMinutes()).toEqual([1])
  expect(cluster.events('work-overdue')).toHaveLength(1)
})

it('a second schedule with the same name in one client is rejected, and the first one keeps running', async () => {
  const node = cluster.start()
  startWorker(workFor(1), {}, node)

  expect(() => startWorker(workFor(1), {}, node)).toThrow(
    /name is taken by another schedule .* hot reload .* globalThis/,
  )

  await advanceToMinute(3.5)
  expect(starts.map(({ minute }) => minute)).toEqual([1, 2, 3])
})

it('a name can be used again directly after a stop() that is not awaited', async () => {
  const node = cluster.start()
  void startWorker(workFor(1), {}, node).task.stop()

  startWorker(workFor(1), {}, node)

  await advanceToMinute(2.5)
  expect(starts.map(({ minute }) => minute)).toEqual([1, 2])
})

it('if writing its progress record fails with a permanent error, a job does not run and reports the error', async () => {
  const { store } = cluster
  const denied = new StoreError('permission denied', { outcome: 'none', permanent: true })
  cluster.store = {
    ...store,
    acquire: (request) => (request.key === 'report#last' ? Promise.reject(denied) : store.acquire(request)),
  }

  startWorker(() => {})
  await advanceToMinute(2)

  expect(starts).toEqual([])
  expect(cluster.events('work-failed')[0]).toMatchObject({ key: 'report', cause: denied })
})
