// `leases.schedule` starts each run once, across processes and despite crashes and outages. The processes share the
// job's progress record, `report#last`. Time is virtual, and the job runs every minute unless a test says otherwise.
import { Cron } from 'croner'
import { beforeEach, expect, it } from 'vitest'
import type { Schedule, ScheduleOptions } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { Cluster, MIDNIGHT, type Node } from '../cluster.js'

const MINUTE = 60_000

let cluster: Cluster
let runs: { minute: number; node: Node; token: number }[]
beforeEach(() => {
  cluster = new Cluster()
  runs = []
})

const minutesSinceMidnight = (date: Date) => (date.getTime() - MIDNIGHT) / MINUTE
/** The scheduled time of each start, in minutes after midnight. */
const runMinutes = () => runs.map(({ minute }) => minute)
/** The minute and reason of each skipped run, such as `3 too-late`. */
const skippedRuns = () =>
  cluster.events('run-skipped').map((event) => `${minutesSinceMidnight(event.scheduledFor)} ${event.because}`)
const advanceToMinute = (minute: number) => cluster.advance(minute * MINUTE - cluster.time.nowMs)

function startWorker(
  options: ScheduleOptions & { workMs?: number; when?: Schedule } = {},
  node = cluster.start(),
): Node {
  const { workMs = 1, when = MINUTE, ...scheduleOptions } = options
  node.leases.schedule('report', when, scheduleOptions, ({ scheduledFor, signal, token }) => {
    runs.push({ minute: minutesSinceMidnight(scheduledFor), node, token })
    return node.process.wait(workMs, signal)
  })
  return node
}

it('five processes with clocks up to 3 s apart start each of 1,000 scheduled runs once', async () => {
  for (const aheadMs of [0, -2, -1_000, -1_999, -3_000]) startWorker({ when: 1_000 }, cluster.start({ aheadMs }))

  await cluster.advance(1_000_500)

  const runSeconds = runMinutes().map((minute) => Math.round(minute * 60))
  expect(runSeconds).toEqual(Array.from({ length: 1_000 }, (_, i) => i + 1))
  expect(skippedRuns()).toEqual([])
})

it('a run costs seven store calls in its process, five in one that loses the race, and two in a late one', async () => {
  // The second process wakes just after the first and is refused the lease. The third wakes after the run has ended.
  const nodes = [0, -1, -500].map((aheadMs) => startWorker({}, cluster.start({ aheadMs })))
  await advanceToMinute(1.5)
  const callsBefore = nodes.map(({ network }) => network.calls.length)

  await advanceToMinute(2.5)

  const pollCalls = 4 // two polls in this minute, each of which reads two records
  const callCounts = nodes.map(({ network }, i) => network.calls.length - (callsBefore[i] ?? 0))
  expect(callCounts).toEqual([pollCalls + 7, pollCalls + 5, pollCalls + 2])
})

it('minHoldMs of a scheduled job counts from a run, and does not delay the first one', async () => {
  startWorker({ minHoldMs: 2.5 * MINUTE, maxLateMs: 0 })

  await advanceToMinute(5)

  expect(runMinutes()).toEqual([1, 4])
})

it('a new job waits for its next scheduled time, in the time zone of its cron pattern', async () => {
  // 3:00 in Berlin is 2:00 UTC, so the job is added a minute after today's time.
  await advanceToMinute(121)
  startWorker({ when: new Cron('0 3 * * *', { timezone: 'Europe/Berlin' }) })

  await advanceToMinute(48 * 60)

  expect(runMinutes()).toEqual([26 * 60])
})

// The latest missed run, that of minute 10, is 30 seconds late when the second worker starts.
it.each([
  [undefined, [10, 11], 9],
  [20_000, [11], 10],
  [0, [11], 10],
])(
  'after ten missed runs, maxLateMs %s starts the runs of minutes %j and skips %i',
  async (maxLateMs, expectedMinutes, skippedCount) => {
    const firstWorker = startWorker()
    await advanceToMinute(0.5)
    firstWorker.process.crash()
    await advanceToMinute(10.5)

    startWorker({ maxLateMs })
    await advanceToMinute(11.5)

    expect(runMinutes()).toEqual(expectedMinutes)
    expect(skippedRuns()).toEqual(Array.from({ length: skippedCount }, (_, i) => `${i + 1} too-late`))
  },
)

it('runs that come due during a long run are skipped, and reported by only one of three processes', async () => {
  for (let i = 0; i < 3; i++) startWorker({ workMs: 2.5 * MINUTE })

  await advanceToMinute(7.1)

  expect(runMinutes()).toEqual([1, 4, 7])
  expect(skippedRuns()).toEqual([2, 3, 5, 6].map((minute) => `${minute} still-running`))
})

it.each(['crash', 'pause'] as const)(
  'after a %s between acquiring the lease and recording the start, only another process starts the run',
  async (fault) => {
    // The second worker's clock is slow, so the first gets the lease.
    const firstWorker = startWorker()
    const secondWorker = startWorker({}, cluster.start({ aheadMs: -100 }))
    await advanceToMinute(0.5)

    // One acquire takes the lease, and the next writes the progress record. Stop the process before that one arrives.
    const acquiresBefore = firstWorker.network.callsOf('acquire').length
    await cluster.advanceUntil(() => firstWorker.network.callsOf('acquire').length === acquiresBefore + 2)
    firstWorker.process[fault]()
    await advanceToMinute(1.7)
    firstWorker.process.resume()
    await advanceToMinute(1.9)

    expect(runs.map(({ node }) => node.name)).toEqual([secondWorker.name])
  },
)

it.each([
  [false, [1]],
  [true, [1, 1, 1]],
])(
  'with restartInterrupted %s, a run that crashes each process has the starts %j, and the next run follows',
  async (restartInterrupted, expectedMinutes) => {
    for (let i = 0; i < 5; i++) startWorker({ restartInterrupted, workMs: 5_000, ttlMs: 4_000 })

    while (cluster.time.nowMs < 1.9 * MINUTE) {
      await cluster.advance(1_000)
      runs.at(-1)?.node.process.crash()
    }
    await advanceToMinute(2.9)

    expect(runMinutes()).toEqual([...expectedMinutes, 2])
  },
)

it('a run that close() interrupts restarts in another process with a higher token, even with maxLateMs 0', async () => {
  const options = { restartInterrupted: true, workMs: 20_000, maxLateMs: 0 }
  const firstWorker = startWorker(options)
  await advanceToMinute(1.2)
  startWorker(options)

  await cluster.advanceUntilSettled(firstWorker.leases.close())
  await advanceToMinute(1.9)

  expect(runMinutes()).toEqual([1, 1])
  expect(runs[1]?.token).toBeGreaterThan(runs[0]?.token as number)
  expect(firstWorker.process.keepsAlive).toBe(false)
})

it('after downtime, the interrupted run restarts first, and then the latest missed run starts', async () => {
  const firstWorker = startWorker({ restartInterrupted: true, workMs: 20_000 })
  await advanceToMinute(1.1)
  firstWorker.process.crash()
  await advanceToMinute(5.1)

  startWorker({ restartInterrupted: true })
  await advanceToMinute(5.5)

  expect(runMinutes()).toEqual([1, 1, 5])
})

it('a run that throws is reported, and restartInterrupted does not restart it', async () => {
  const cause = new Error('broken')
  cluster.start().leases.schedule('report', MINUTE, { restartInterrupted: true }, () => Promise.reject(cause))

  await advanceToMinute(2.9)

  // One event for each of the two scheduled runs.
  expect(cluster.events('work-failed')).toEqual(
    Array(2).fill({ type: 'work-failed', key: 'report', cause, scheduledFor: expect.any(Date) }),
  )
})

it.each([
  [3, [1, 2], []],
  [100, [2], ['1 store-failed']],
])(
  'if up to %i responses to writes of the progress record are lost, the runs of minutes %j start',
  async (lostCount, expectedMinutes, expectedSkips) => {
    let responsesToDrop = 0
    const node = cluster.start({
      faults: ({ operation, request }) => ({
        delayBeforeMs: 1,
        dropAfter: operation === 'acquire' && Object(request).key === 'report#last' && responsesToDrop-- > 0,
      }),
    })
    const { network } = startWorker({}, node)
    await advanceToMinute(0.5)

    responsesToDrop = lostCount
    await advanceToMinute(1.9)
    responsesToDrop = 0
    await advanceToMinute(2.5)

    expect(runMinutes()).toEqual(expectedMinutes)
    expect(skippedRuns()).toEqual(expectedSkips)
    // The record is stored as a lease. Withdrawing the write would free it, and a free record accepts any writer.
    expect(network.callsOf('withdraw')).toEqual([])
  },
)

it('after a store outage, the latest run starts and the earlier ones are reported as skipped', async () => {
  const { network } = startWorker()
  await advanceToMinute(0.5)

  network.always('any', { dropBefore: 'error' })
  await advanceToMinute(2.5)
  network.heal()
  await advanceToMinute(3.5)

  expect(runMinutes()).toEqual([3])
  expect(skippedRuns()).toEqual(['1 store-failed', '2 store-failed'])
  expect(cluster.events('work-failed')[0]).toMatchObject({ cause: { code: 'STORE_ERROR' }, retryInMs: 1_000 })
})

it('a job keeps running after a clock that was a year ahead is corrected', async () => {
  const aheadMs = 365 * 24 * 60 * MINUTE
  const { process } = startWorker({}, cluster.start({ aheadMs }))
  await advanceToMinute(1.2)

  process.stepWall(-aheadMs)
  await advanceToMinute(3.5)

  // The first run was recorded with next year's date.
  expect(runMinutes().slice(1)).toEqual([2, 3])
})

it('a progress record that was revoked by force still prevents a second start of its run', async () => {
  // The second worker's clock is slow, so it checks the first run after the record is revoked.
  startWorker()
  startWorker({}, cluster.start({ aheadMs: -20_000 }))
  await advanceToMinute(1.1)

  expect(await cluster.store.revoke('report#last', { force: true })).not.toBeNull()
  await advanceToMinute(2.5)

  expect(runMinutes()).toEqual([1, 2])
})

it('a running process misses no run when the store loses its data', async () => {
  // The proxy lets the test replace the store behind the worker's client with an empty one.
  let backingStore = cluster.store
  cluster.store = new Proxy(backingStore, { get: (_, name) => Reflect.get(backingStore, name) })
  startWorker()
  await advanceToMinute(1.5)

  backingStore = memoryStore({ clock: cluster.clock })
  await advanceToMinute(2.5)

  expect(runMinutes()).toEqual([1, 2])
  expect(skippedRuns()).toEqual([])
  expect(await backingStore.inspect('report#last')).toMatchObject({ meta: { last: MIDNIGHT + 2 * MINUTE } })
})

it('if two processes have different schedules under one name, the runs of both start, each once', async () => {
  startWorker({ when: 2 * MINUTE })
  startWorker({ when: 3 * MINUTE })

  await advanceToMinute(6.5)

  expect(runMinutes()).toEqual([2, 3, 4, 6])
})

it('a schedule with no runs left lets the process exit', async () => {
  const { process } = startWorker({ when: new Cron(new Date(MIDNIGHT + MINUTE)) })

  await advanceToMinute(2)

  expect(runMinutes()).toEqual([1])
  expect(process.keepsAlive).toBe(false)
})

it.each([
  ['cron', { when: '5m' }],
  ['when', { when: 0 }],
  ['when', { when: null }],
  ['when.nextRun', { when: { nextRun: () => 5 } }],
  ['when.nextRun', { when: { nextRun: () => new Date(0) } }],
  ['maxLateMs', { maxLateMs: -1 }],
  ['restartInterrupted', { restartInterrupted: 'yes' }],
  ['timezone', { timezone: 'UTC' }],
])('schedule() throws immediately for an invalid %s', (option, options) => {
  expect(() => startWorker(options as never)).toThrow(expect.objectContaining({ option }))
})
