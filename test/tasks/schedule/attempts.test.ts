// With the `retryFailed` option, a run that throws is attempted again. The attempts at one run are called a series.
// The tests run in virtual time, which starts at midnight. The job runs every ten minutes, and fails by default.
import { beforeEach, describe, expect, it } from 'vitest'
import {
  type CurrentRun,
  exponential,
  fixed,
  type Leases,
  type Schedule,
  type ScheduleOptions,
  type Situation,
} from '../../../src/index.js'
import { MIDNIGHT, type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

type Work = (run: CurrentRun, node: Node) => unknown

const jobError = new Error('broken')
const fail = () => Promise.reject(jobError)
const succeed = () => {}
const failAfter =
  (ms: number): Work =>
  (_, node) =>
    sleepOn(node, ms).then(fail)

let cluster: ObservedCluster
/** Each start of the job's function. '10@11' means that the run scheduled for 00:10 started at 00:11. */
let starts: string[]
let work: Work
beforeEach(() => {
  cluster = new ObservedCluster()
  starts = []
  work = fail
})

const toMinutes = (ms: number) => Math.floor(ms / MINUTE)
const retryEvery = (delayMs: number, maxAttempts = 3) => ({ retryFailed: fixed({ delayMs, maxAttempts }) })

function startWorker(options: ScheduleOptions = retryEvery(MINUTE), when: Schedule = 10 * MINUTE): Node {
  const node = cluster.start()
  node.leases.schedule('job', when, options, (run) => {
    starts.push(`${toMinutes(msSinceMidnight(run.scheduledFor))}@${toMinutes(cluster.time.nowMs)}`)
    return work(run, node)
  })
  return node
}

/** Sets the work for each of the next starts. The last one also applies to all later starts. */
function setWorkSequence(...sequence: Work[]): void {
  work = (run, node) => (sequence.length > 1 ? sequence.shift() : sequence[0])?.(run, node)
}

const operator = () => cluster.observer.leases as Leases
const readDetails = async () => (await cluster.advanceUntilSettled(operator().inspect('job'))).scheduleDetails
const readProgressRecord = async () => Object((await cluster.store.inspect('job#last', { timeoutMs: SECOND }))?.meta)
/** The delay that each failure announced, or undefined if no attempt was to follow. */
const retryDelays = () => cluster.events('work-failed').map(({ retryInMs }) => retryInMs)
const givenUpRuns = () =>
  cluster
    .events('run-given-up')
    .map(({ scheduledFor, starts }) => ({ minute: toMinutes(msSinceMidnight(scheduledFor)), starts }))

describe('a failed run', () => {
  it('one of three processes retries a failed run after each delay, until the policy gives up', async () => {
    const retryFailed = exponential({ minMs: MINUTE, maxMs: HOUR, jitter: 0, maxAttempts: 4 })
    for (let count = 0; count < 3; count++) startWorker({ retryFailed })

    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toEqual(['10@10', '10@11', '10@13', '10@17'])
    expect(retryDelays()).toEqual([MINUTE, 2 * MINUTE, 4 * MINUTE, undefined])
    expect(givenUpRuns()).toEqual([])
  })

  it('a successful attempt ends the series, and the next run gets all its attempts', async () => {
    setWorkSequence(fail, succeed, fail)
    startWorker()

    await cluster.advanceTo(29 * MINUTE)

    expect(starts).toEqual(['10@10', '10@11', '20@20', '20@21', '20@22'])
  })

  it('a failed manual run is retried, and its attempts are recorded as manual too', async () => {
    startWorker()
    await cluster.advanceTo(2 * MINUTE)

    await cluster.advanceUntilSettled(operator().runNow('job', { scheduledFor: new Date(MIDNIGHT - HOUR) }))
    await cluster.advanceTo(9 * MINUTE)

    expect(starts).toEqual(['-60@2', '-60@3', '-60@4'])
    // The newest run comes first, and a first attempt has no number.
    expect((await readDetails())?.runs.map(({ requested, attempt }) => ({ requested, attempt }))).toEqual([
      { requested: true, attempt: 3 },
      { requested: true, attempt: 2 },
      { requested: true, attempt: undefined },
    ])
  })

  it('a run that throws after markDone is not retried', async () => {
    setWorkSequence((run) => {
      run.markDone()
      throw jobError
    })
    startWorker()

    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toEqual(['10@10'])
    expect(retryDelays()).toEqual([undefined])
  })

  it('the last run of a timetable is retried, and the schedule ends afterwards', async () => {
    const onlyTime = new Date(MIDNIGHT + 10 * MINUTE)
    const { leases } = startWorker(retryEvery(MINUTE), { nextRun: (after) => (after < onlyTime ? onlyTime : null) })

    await cluster.advanceTo(30 * MINUTE)

    expect(starts).toEqual(['10@10', '10@11', '10@12'])
    // `forget` would reject if the schedule were still running.
    expect(await cluster.advanceUntilSettled((leases as Leases).forget('job'))).toBe(true)
  })

  it('a retry waits until minHoldMs has passed, and retryInMs includes that wait', async () => {
    startWorker({ ...retryEvery(SECOND, 2), minHoldMs: 2 * MINUTE })

    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toEqual(['10@10', '10@12'])
    expect(retryDelays()[0]).toBeGreaterThan(2 * MINUTE - SECOND)
  })

  it('the process in which a run failed starts each retry less than a second after it is due', async () => {
    const startTimesMs: number[] = []
    setWorkSequence(() => startTimesMs.push(cluster.time.nowMs) && fail())
    startWorker(retryEvery(2 * SECOND, 8))

    await cluster.advanceTo(19 * MINUTE)

    const gapsInSeconds = startTimesMs
      .slice(1)
      .map((timeMs, index) => Math.floor((timeMs - (startTimesMs[index] ?? 0)) / SECOND))
    expect(gapsInSeconds).toEqual(Array(7).fill(2))
  })
})

describe('the retry policy', () => {
  it('the policy receives the attempt number, the cause and the time since the run was due', async () => {
    const situations: Situation[] = []
    startWorker({ retryFailed: (situation) => (situations.push(situation) < 2 ? MINUTE : null) })

    await cluster.advanceTo(19 * MINUTE)

    expect(
      situations.map(({ attempt, cause, error, elapsedMs }) => ({
        attempt,
        cause,
        error,
        minutes: toMinutes(elapsedMs),
      })),
    ).toEqual([
      { attempt: 1, cause: jobError, error: undefined, minutes: 0 },
      { attempt: 2, cause: jobError, error: undefined, minutes: 1 },
    ])
  })

  it.each([
    ['throws', () => JSON.parse('{'), /JSON/],
    ['is async and rejects', () => fail() as never, /retryFailed must return a number/],
    ['does not return a number', () => undefined as never, /retryFailed must return a number/],
  ])('a policy that %s is reported, and the run is not retried', async (_, retryFailed, message) => {
    startWorker({ retryFailed })

    await cluster.advanceTo(21 * MINUTE)

    expect(starts).toEqual(['10@10', '20@20'])
    expect(retryDelays()).toEqual([undefined, undefined])
    const cause = { message: expect.stringMatching(message) }
    expect(cluster.events('callback-failed')).toMatchObject(Array(2).fill({ callback: 'retryFailed', cause }))
  })

  it('schedule throws if retryFailed is not a function', () => {
    expect(() => startWorker({ retryFailed: 3 as never })).toThrow(/retryFailed must be a retry policy.*got 3/)
  })
})

describe('between attempts', () => {
  it('between attempts the lease is free, and the time of the next one is stored with the latest run', async () => {
    startWorker()
    await cluster.advanceTo(11.5 * MINUTE)

    const { holders, scheduleDetails } = await cluster.advanceUntilSettled(operator().inspect('job'))

    const nextAttemptAt = scheduleDetails?.nextAttemptAt
    expect(holders).toEqual([])
    expect(toMinutes(msSinceMidnight(nextAttemptAt ?? new Date(0)))).toBe(12)
    expect((await readProgressRecord()).run).toMatchObject({ attempt: 2, nextAttemptAt: nextAttemptAt?.getTime() })
  })

  it('a deploy after each attempt changes neither the number of attempts nor their delays', async () => {
    for (const shutdownMinute of [10.5, 11.5, 12.5, 19]) {
      const { leases } = startWorker()
      await cluster.advanceTo(shutdownMinute * MINUTE)
      await cluster.advanceUntilSettled(leases.close())
    }

    expect(starts).toEqual(['10@10', '10@11', '10@12'])
  })

  it('a process without retryFailed ignores a planned attempt, and reports it as given up at its next run', async () => {
    const { leases } = startWorker()
    await cluster.advanceTo(10.5 * MINUTE)
    await cluster.advanceUntilSettled(leases.close())

    const { network } = startWorker({})
    await cluster.advanceTo(21 * MINUTE)

    expect(starts).toEqual(['10@10', '20@20'])
    expect(givenUpRuns()).toEqual([{ minute: 10, starts: 1 }])
    // The overdue attempt must not make the process check the store in a loop.
    expect(network.calls.length).toBeLessThan(100)
  })

  it('an attempt that is planned during a store outage is saved afterwards, and starts on time', async () => {
    // The outage begins just before the first attempt fails.
    let isStoreDown = false
    setWorkSequence(() => {
      isStoreDown = starts.length === 1
      throw jobError
    })
    const node = cluster.start({ faults: () => (isStoreDown ? { dropBefore: 'error' } : {}) })
    node.leases.schedule('job', 10 * MINUTE, retryEvery(2 * MINUTE, 2), (run) => {
      starts.push(`${toMinutes(cluster.time.nowMs)}`)
      return work(run, node)
    })

    await cluster.advanceTo(11.5 * MINUTE)
    expect((await readDetails())?.nextAttemptAt).toBeUndefined()

    isStoreDown = false
    await cluster.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10', '12'])
    expect(cluster.events('run-interrupted')).toEqual([])
  })
})

describe('the next scheduled run', () => {
  it('no attempt is planned if its delay would reach past the next scheduled run', async () => {
    startWorker(retryEvery(6 * MINUTE))

    await cluster.advanceTo(20.5 * MINUTE)

    expect(starts).toEqual(['10@10', '10@16', '20@20'])
    expect(retryDelays()).toEqual([6 * MINUTE, undefined, 6 * MINUTE])
    expect(givenUpRuns()).toEqual([])
  })

  it('a planned attempt is given up if no process is up until the next run is due', async () => {
    const { leases } = startWorker()
    await cluster.advanceTo(10.5 * MINUTE)
    await cluster.advanceUntilSettled(leases.close())
    await cluster.advanceTo(22 * MINUTE)

    setWorkSequence(succeed)
    startWorker()
    await cluster.advanceTo(29 * MINUTE)

    expect(starts).toEqual(['10@10', '20@22'])
    expect(givenUpRuns()).toEqual([{ minute: 10, starts: 1 }])
  })

  it('a planned attempt is given up after the next run was due, even if that run is too late to start', async () => {
    const { leases } = startWorker()
    await cluster.advanceTo(10.5 * MINUTE)
    await cluster.advanceUntilSettled(leases.close())
    await cluster.advanceTo(22 * MINUTE)

    startWorker({ ...retryEvery(MINUTE), maxLateMs: 0 })
    await cluster.advanceTo(29 * MINUTE)

    expect(givenUpRuns()).toEqual([{ minute: 10, starts: 1 }])
    expect((await readDetails())?.nextAttemptAt).toBeUndefined()
    expect(starts).toEqual(['10@10'])
  })

  it('a run that comes due during a retry waits for it despite maxLateMs, and ends the series', async () => {
    setWorkSequence(fail, failAfter(12 * MINUTE), succeed)
    for (let count = 0; count < 2; count++) startWorker({ ...retryEvery(MINUTE), maxLateMs: 0 })

    await cluster.advanceTo(29 * MINUTE)

    expect(starts).toEqual(['10@10', '10@11', '20@23'])
    expect(retryDelays()).toEqual([MINUTE, undefined])
    expect(cluster.events('run-skipped')).toEqual([])
  })

  it('a run that comes due during a first attempt is skipped, and the failed run is still retried', async () => {
    setWorkSequence(failAfter(12 * MINUTE), succeed)
    startWorker()

    await cluster.advanceTo(31 * MINUTE)

    expect(starts).toEqual(['10@10', '10@23', '30@30'])
    expect(cluster.events('run-skipped')).toHaveLength(1)
  })

  // A process delays its next run so that a healthy one can go first. The delay grows with each failed run.
  it('nine failed attempts delay the next run by one second, as a single failure does', async () => {
    startWorker(retryEvery(SECOND, 9))

    await cluster.advanceTo(20 * MINUTE + 900)
    expect(starts).toHaveLength(9)

    await cluster.advanceTo(20 * MINUTE + 2 * SECOND)
    expect(starts[9]).toBe('20@20')
  })
})

describe("an operator's action", () => {
  it('a manual run for another time ends the series, which is reported as given up', async () => {
    setWorkSequence(fail, succeed)
    startWorker(retryEvery(5 * MINUTE))
    await cluster.advanceTo(12 * MINUTE)

    await cluster.operate('runNow')
    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toEqual(['10@10', '12@12'])
    expect(givenUpRuns()).toEqual([{ minute: 10, starts: 1 }])
  })

  it('a manual retry of the failed run ends the series without a report', async () => {
    setWorkSequence(fail, succeed)
    startWorker(retryEvery(5 * MINUTE))
    await cluster.advanceTo(12 * MINUTE)

    await cluster.advanceUntilSettled(operator().runNow('job', { retry: true }))
    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toEqual(['10@10', '10@12'])
    expect(givenUpRuns()).toEqual([])
  })

  it('a pause holds a planned attempt back until the resume, and the process makes few store calls meanwhile', async () => {
    const { network } = startWorker(retryEvery(MINUTE, 2))
    await cluster.advanceTo(10.5 * MINUTE)

    await cluster.operate('pause')
    const callsBefore = network.calls.length
    await cluster.advanceTo(15 * MINUTE)
    expect(network.calls.length - callsBefore).toBeLessThan(40)
    expect((await readDetails())?.nextAttemptAt).toEqual(expect.any(Date))
    expect(starts).toEqual(['10@10'])

    await cluster.operate('resume')
    expect(await cluster.readProblems()).toEqual([])
    await cluster.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10@10', '10@15'])
  })

  it('a planned attempt is given up if a pause lasts beyond the next scheduled run', async () => {
    startWorker()
    await cluster.advanceTo(10.5 * MINUTE)

    await cluster.operate('pause')
    await cluster.advanceTo(45 * MINUTE)
    await cluster.operate('resume')
    await cluster.advanceTo(49 * MINUTE)

    expect(starts).toEqual(['10@10'])
    expect(givenUpRuns()).toEqual([{ minute: 10, starts: 1 }])
  })

  it('a manual run that fails during a long pause is retried after the resume', async () => {
    startWorker(retryEvery(MINUTE, 2))
    await cluster.advanceTo(MINUTE)
    await cluster.operate('pause')
    await cluster.advanceTo(32 * MINUTE)

    await cluster.operate('runNow')
    await cluster.advanceTo(36 * MINUTE)
    await cluster.operate('resume')
    await cluster.advanceTo(39 * MINUTE)

    expect(starts).toEqual(['32@32', '32@36'])
  })
})

describe('an interrupted run', () => {
  const INTERRUPTIONS: Record<string, (node: Node) => unknown> = {
    'a shutdown': ({ leases }) => cluster.advanceUntilSettled(leases.close()),
    'a crash': ({ process }) => process.crash(),
    'a revoke': () => cluster.advanceUntilSettled(operator().revoke('job')),
    maxHoldMs: () => cluster.advance(MINUTE),
  }
  const failWhenAborted: Work = (run) => untilAborted(run).then(fail)

  it.each(Object.entries(INTERRUPTIONS))(
    'an attempt that %s interrupts restarts by default, and keeps its number',
    async (_, interrupt) => {
      const failedAttempts: number[] = []
      const retryFailed = ({ attempt }: Situation) => (failedAttempts.push(attempt) < 3 ? MINUTE : null)
      setWorkSequence(fail, failWhenAborted, fail)
      const firstWorker = startWorker({ retryFailed, maxHoldMs: MINUTE })
      await cluster.advanceTo(11.5 * MINUTE)

      startWorker({ retryFailed })
      await interrupt(firstWorker)
      await cluster.advanceTo(19 * MINUTE)

      expect(starts).toHaveLength(4) // three attempts and one restart
      expect((await readDetails())?.failuresInARow).toBe(1)
      expect(failedAttempts).toEqual([1, 2, 3])
    },
  )

  it.each(Object.entries(INTERRUPTIONS))(
    'with restartInterrupted: false, a run that %s interrupts is not retried',
    async (_, interrupt) => {
      const options = { ...retryEvery(MINUTE), restartInterrupted: false, maxHoldMs: MINUTE }
      setWorkSequence(failWhenAborted)
      const firstWorker = startWorker(options)
      await cluster.advanceTo(10.5 * MINUTE)

      startWorker(options)
      await interrupt(firstWorker)
      await cluster.advanceTo(19 * MINUTE)

      expect(starts).toEqual(['10@10'])
    },
  )

  it('a crash in the first attempt and the failed attempts after it count as one failure', async () => {
    setWorkSequence(failWhenAborted, fail)
    const firstWorker = startWorker()
    await cluster.advanceTo(10.5 * MINUTE)

    startWorker()
    firstWorker.process.crash()
    await cluster.advanceTo(19 * MINUTE)

    expect(starts).toHaveLength(4) // three attempts and one restart
    expect((await readDetails())?.failuresInARow).toBe(1)
  })
})

describe('health checks', () => {
  /** The result of `watchProblems` if none of its reads found a problem. */
  const NO_PROBLEMS = ['']

  it('"Run failed" appears only after the last of 13 attempts, which count as one failure', async () => {
    // The series is longer than the history, which holds ten runs.
    setWorkSequence(failAfter(10 * SECOND))
    startWorker(retryEvery(20 * SECOND, 13))

    await cluster.advanceTo(10 * MINUTE)
    expect(await cluster.watchProblems(6 * MINUTE, 5 * SECOND)).toEqual(NO_PROBLEMS)

    await cluster.advanceTo(18 * MINUTE)
    expect(await cluster.readProblems()).toEqual([expect.stringMatching(/^Run failed: The last run failed .*broken$/)])
    expect(starts).toHaveLength(13)
    expect((await readDetails())?.failuresInARow).toBe(1)
  })

  it('"Run failed" stays during the attempts at the next run, until one succeeds', async () => {
    // The run of 00:10 fails three times. The run of 00:20 fails twice, and then succeeds at about 00:22:30.
    setWorkSequence(fail, fail, fail, fail, failAfter(30 * SECOND), succeed)
    startWorker()

    await cluster.advanceTo(19 * MINUTE)
    expect(await cluster.watchProblems(3 * MINUTE, 5 * SECOND)).toEqual(['Run failed'])

    await cluster.advanceTo(23 * MINUTE)
    expect(await cluster.readProblems()).toEqual([])
  })

  it('"Run failed" appears when a planned attempt is a minute overdue', async () => {
    const { leases } = startWorker()
    await cluster.advanceTo(10.5 * MINUTE)
    await cluster.advanceUntilSettled(leases.close())

    // The attempt is due at 00:11, and this watches until 00:11:55.
    expect(await cluster.watchProblems(85 * SECOND)).toEqual(NO_PROBLEMS)

    await cluster.advanceTo(12 * MINUTE + 5 * SECOND)
    expect(await cluster.readProblems()).toEqual([expect.stringMatching(/^Run failed/)])
  })

  it('"Run failed" does not appear while a deploy moves a running retry to the next process', async () => {
    setWorkSequence(fail, untilAborted)
    const { leases } = startWorker()
    await cluster.advanceTo(11.5 * MINUTE)

    await cluster.advanceUntilSettled(leases.close())
    expect(await cluster.watchProblems(30 * SECOND)).toEqual(NO_PROBLEMS)

    startWorker()
    expect(await cluster.watchProblems(2 * MINUTE)).toEqual(NO_PROBLEMS)
  })
})
