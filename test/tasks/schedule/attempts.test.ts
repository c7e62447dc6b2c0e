// The option `retryFailed`, in virtual time. The job runs every ten minutes.
import { beforeEach, describe, expect, it } from 'vitest'
import {
  type CurrentRun,
  exponential,
  fixed,
  type OperatorClient,
  type Schedule,
  type ScheduleOptions,
  type Situation,
} from '../../../src/index.js'
import { MIDNIGHT, type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

type Work = (run: CurrentRun, node: Node) => unknown

let world: ObservedCluster
/** Each start, as its scheduled time and the time of the start, in minutes after midnight. */
let starts: string[]
let work: Work
const broken = new Error('broken')
const fail = () => Promise.reject(broken)
beforeEach(() => {
  world = new ObservedCluster()
  starts = []
  work = fail
})

const minutes = (ms: number) => Math.floor(ms / MINUTE)
const every = (delayMs: number, maxAttempts = 3) => ({ retryFailed: fixed({ delayMs, maxAttempts }) })

function worker(options: ScheduleOptions = every(MINUTE), when: Schedule = 10 * MINUTE): Node {
  const node = world.start()
  node.leases.schedule('job', when, options, (run) => {
    starts.push(`${minutes(msSinceMidnight(run.scheduledFor))}@${minutes(world.time.nowMs)}`)
    return work(run, node)
  })
  return node
}

/** Sets the work of the next starts. Further starts do the last. */
function does(...works: Work[]): void {
  work = (run, node) => (works.length > 1 ? works.shift() : works[0])?.(run, node)
}
const succeed = () => {}
const failAfter =
  (ms: number): Work =>
  (_, node) =>
    sleepOn(node, ms).then(fail)

const operator = () => world.observer.leases as OperatorClient
const details = async () => (await world.advanceUntilSettled(operator().inspect('job'))).scheduleDetails
const delays = () => world.events('work-failed').map(({ retryInMs }) => retryInMs)
const givenUp = () =>
  world.events('run-given-up').map(({ scheduledFor, starts }) => [minutes(msSinceMidnight(scheduledFor)), starts])
const stored = async () => Object((await world.store.inspect('job#last', { timeoutMs: SECOND }))?.meta)

describe('a failed run', () => {
  it('starts again for the same time after each delay, once among three processes, until the policy gives up', async () => {
    const retryFailed = exponential({ minMs: MINUTE, maxMs: HOUR, jitter: 0, maxAttempts: 4 })
    for (let count = 0; count < 3; count++) worker({ retryFailed })
    await world.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10@10', '10@11', '10@13', '10@17'])
    expect(delays()).toEqual([MINUTE, 2 * MINUTE, 4 * MINUTE, undefined])
    expect(givenUp()).toEqual([])
  })

  it('gets no further attempt after a success, and the next time counts from 1 again', async () => {
    does(fail, succeed, fail)
    worker()
    await world.advanceTo(29 * MINUTE)
    expect(starts).toEqual(['10@10', '10@11', '20@20', '20@21', '20@22'])
  })

  it('is retried if an operator has requested it', async () => {
    worker()
    await world.advanceTo(2 * MINUTE)
    await world.advanceUntilSettled(operator().runNow('job', { scheduledFor: new Date(MIDNIGHT - HOUR) }))
    await world.advanceTo(9 * MINUTE)
    expect(starts).toEqual(['-60@2', '-60@3', '-60@4'])
    expect((await details())?.runs.map(({ requested, attempt }) => [requested, attempt])).toEqual([
      [true, 3],
      [true, 2],
      [true, undefined],
    ])
  })

  it('is not retried after markDone', async () => {
    does((run) => {
      run.markDone()
      throw broken
    })
    worker()
    await world.advanceTo(19 * MINUTE)
    expect([starts, delays()]).toEqual([['10@10'], [undefined]])
  })

  it('is retried after the last time of a timetable, and the task ends afterwards', async () => {
    const time = new Date(MIDNIGHT + 10 * MINUTE)
    const { leases } = worker(every(MINUTE), { nextRun: (after) => (after < time ? time : null) })
    await world.advanceTo(30 * MINUTE)
    expect(starts).toEqual(['10@10', '10@11', '10@12'])
    expect(await world.advanceUntilSettled((leases as OperatorClient).forget('job'))).toBe(true)
  })

  it('waits for the rest of minHoldMs, and says so', async () => {
    worker({ ...every(SECOND, 2), minHoldMs: 2 * MINUTE })
    await world.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10@10', '10@12'])
    expect(delays()[0]).toBeGreaterThan(2 * MINUTE - SECOND)
  })

  it('starts again within a second of its delay in the process in which it has failed', async () => {
    const times: number[] = []
    does(() => times.push(world.time.nowMs) && fail())
    worker(every(2 * SECOND, 8))
    await world.advanceTo(19 * MINUTE)
    const gaps = times.slice(1).map((time, index) => Math.floor((time - (times[index] ?? 0)) / SECOND))
    expect(gaps).toEqual(Array(7).fill(2))
  })
})

describe('the policy', () => {
  it('gets the attempt, the error and the time since the scheduled time', async () => {
    const seen: Situation[] = []
    worker({ retryFailed: (situation) => (seen.push(situation) < 2 ? MINUTE : null) })
    await world.advanceTo(19 * MINUTE)
    expect(seen.map(({ attempt, cause, error, elapsedMs }) => [attempt, cause, error, minutes(elapsedMs)])).toEqual([
      [1, broken, undefined, 0],
      [2, broken, undefined, 1],
    ])
  })

  it.each([
    ['throws', () => JSON.parse('{'), /JSON/],
    ['is async and rejects', () => fail() as never, /retryFailed must return a number/],
    ['returns no number', () => undefined as never, /retryFailed must return a number/],
  ])('that %s is reported, and gives up', async (_, retryFailed, message) => {
    worker({ retryFailed })
    await world.advanceTo(21 * MINUTE)
    expect([starts, delays()]).toEqual([
      ['10@10', '20@20'],
      [undefined, undefined],
    ])
    const cause = { message: expect.stringMatching(message) }
    expect(world.events('callback-failed')).toMatchObject(Array(2).fill({ callback: 'retryFailed', cause }))
  })

  it('must be a function', () => {
    expect(() => worker({ retryFailed: 3 as never })).toThrow(/retryFailed must be a retry policy.*got 3/)
  })
})

describe('between attempts', () => {
  it('the lease is free, and the plan is part of the latest run', async () => {
    worker()
    await world.advanceTo(11.5 * MINUTE)
    const { holders, scheduleDetails } = await world.advanceUntilSettled(operator().inspect('job'))
    expect([holders, minutes(msSinceMidnight(scheduleDetails?.nextAttemptAt ?? new Date(0)))]).toEqual([[], 12])
    expect((await stored()).run).toMatchObject({ attempt: 2, nextAttemptAt: scheduleDetails?.nextAttemptAt?.getTime() })
  })

  it('a deploy after each attempt keeps the count and the delays', async () => {
    for (const minute of [10.5, 11.5, 12.5, 19]) {
      const { leases } = worker()
      await world.advanceTo(minute * MINUTE)
      await world.advanceUntilSettled(leases.close())
    }
    expect(starts).toEqual(['10@10', '10@11', '10@12'])
  })

  it('a process without the option starts no attempt, and reports the end of the series with its next run', async () => {
    const { leases } = worker()
    await world.advanceTo(10.5 * MINUTE)
    await world.advanceUntilSettled(leases.close())
    const { network } = worker({})
    await world.advanceTo(21 * MINUTE)
    expect([starts, givenUp()]).toEqual([['10@10', '20@20'], [[10, 1]]])
    expect(network.calls.length).toBeLessThan(100)
  })

  it('a plan that an outage has kept from the store is saved late', async () => {
    let isDown = false
    does(() => {
      isDown = starts.length === 1
      throw broken
    })
    const node = world.start({ faults: () => (isDown ? { dropBefore: 'error' } : {}) })
    node.leases.schedule('job', 10 * MINUTE, every(2 * MINUTE, 2), (run) => {
      starts.push(`${minutes(world.time.nowMs)}`)
      return work(run, node)
    })
    await world.advanceTo(11.5 * MINUTE)
    expect((await details())?.nextAttemptAt).toBeUndefined()
    isDown = false
    await world.advanceTo(19 * MINUTE)
    expect([starts, world.events('run-interrupted')]).toEqual([['10', '12'], []])
  })
})

describe('the next scheduled time', () => {
  it('keeps an attempt from being planned at or after it', async () => {
    worker(every(6 * MINUTE))
    await world.advanceTo(20.5 * MINUTE)
    expect(starts).toEqual(['10@10', '10@16', '20@20'])
    expect([delays(), givenUp()]).toEqual([[6 * MINUTE, undefined, 6 * MINUTE], []])
  })

  it('ends a series that no process has continued', async () => {
    const { leases } = worker()
    await world.advanceTo(10.5 * MINUTE)
    await world.advanceUntilSettled(leases.close())
    await world.advanceTo(22 * MINUTE)
    does(succeed)
    worker()
    await world.advanceTo(29 * MINUTE)
    expect([starts, givenUp()]).toEqual([['10@10', '20@22'], [[10, 1]]])
  })

  it('ends a series even if it is too late to run itself', async () => {
    const { leases } = worker()
    await world.advanceTo(10.5 * MINUTE)
    await world.advanceUntilSettled(leases.close())
    await world.advanceTo(22 * MINUTE)
    worker({ ...every(MINUTE), maxLateMs: 0 })
    await world.advanceTo(29 * MINUTE)
    expect([starts, givenUp(), (await details())?.nextAttemptAt]).toEqual([['10@10'], [[10, 1]], undefined])
  })

  it('waits for a further attempt, even beyond maxLateMs, and leaves no room for another', async () => {
    does(fail, failAfter(12 * MINUTE), succeed)
    for (let count = 0; count < 2; count++) worker({ ...every(MINUTE), maxLateMs: 0 })
    await world.advanceTo(29 * MINUTE)
    expect(starts).toEqual(['10@10', '10@11', '20@23'])
    expect([delays(), world.events('run-skipped')]).toEqual([[MINUTE, undefined], []])
  })

  it('is skipped during a first attempt, which is then retried before the time after it', async () => {
    does(failAfter(12 * MINUTE), succeed)
    worker()
    await world.advanceTo(31 * MINUTE)
    expect([starts, world.events('run-skipped').length]).toEqual([['10@10', '10@23', '30@30'], 1])
  })

  it('is delayed by a second after a long series, as after one failure', async () => {
    worker(every(SECOND, 9))
    await world.advanceTo(19 * MINUTE)
    await world.advanceTo(20 * MINUTE + 2 * SECOND)
    expect(starts[9]).toBe('20@20')
  })
})

describe('an operator', () => {
  it('ends the series with a run for another time', async () => {
    does(fail, succeed)
    worker(every(5 * MINUTE))
    await world.advanceTo(12 * MINUTE)
    await world.operate('runNow')
    await world.advanceTo(19 * MINUTE)
    expect([starts, givenUp()]).toEqual([['10@10', '12@12'], [[10, 1]]])
  })

  it('ends the series silently with a run for the same time', async () => {
    does(fail, succeed)
    worker(every(5 * MINUTE))
    await world.advanceTo(12 * MINUTE)
    await world.advanceUntilSettled(operator().runNow('job', { retry: true }))
    await world.advanceTo(19 * MINUTE)
    expect([starts, givenUp()]).toEqual([['10@10', '10@12'], []])
  })

  it('holds an attempt back with a pause, during which it stays planned and the process stays quiet', async () => {
    const { network } = worker(every(MINUTE, 2))
    await world.advanceTo(10.5 * MINUTE)
    await world.operate('pause')
    const before = network.calls.length
    await world.advanceTo(15 * MINUTE)
    expect(network.calls.length - before).toBeLessThan(40)
    expect([starts, (await details())?.nextAttemptAt]).toEqual([['10@10'], expect.any(Date)])
    await world.operate('resume')
    expect(await world.readProblems()).toEqual([])
    await world.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10@10', '10@15'])
  })

  it('ends the series with a pause that outlasts the next scheduled time', async () => {
    worker()
    await world.advanceTo(10.5 * MINUTE)
    await world.operate('pause')
    await world.advanceTo(45 * MINUTE)
    await world.operate('resume')
    await world.advanceTo(49 * MINUTE)
    expect([starts, givenUp()]).toEqual([['10@10'], [[10, 1]]])
  })

  it('can request a run during a long pause, and its attempt follows the resume', async () => {
    worker(every(MINUTE, 2))
    await world.advanceTo(MINUTE)
    await world.operate('pause')
    await world.advanceTo(32 * MINUTE)
    await world.operate('runNow')
    await world.advanceTo(36 * MINUTE)
    await world.operate('resume')
    await world.advanceTo(39 * MINUTE)
    expect(starts).toEqual(['32@32', '32@36'])
  })
})

describe('a run that is cut off', () => {
  const CUTS: Record<string, (node: Node) => unknown> = {
    shutdown: ({ leases }) => world.advanceUntilSettled(leases.close()),
    crash: ({ process }) => process.crash(),
    revoke: () => world.advanceUntilSettled(operator().revoke('job')),
    maxHoldMs: () => world.advance(MINUTE),
  }
  const failWhenAborted: Work = (run) => untilAborted(run).then(fail)

  it.each(Object.entries(CUTS))('by %s restarts by default, and keeps its count', async (_, cut) => {
    const attempts: number[] = []
    const retryFailed = ({ attempt }: Situation) => (attempts.push(attempt) < 3 ? MINUTE : null)
    does(fail, failWhenAborted, fail)
    const first = worker({ retryFailed, maxHoldMs: MINUTE })
    await world.advanceTo(11.5 * MINUTE)
    worker({ retryFailed })
    await cut(first)
    await world.advanceTo(19 * MINUTE)
    expect([starts.length, attempts, (await details())?.failuresInARow]).toEqual([4, [1, 2, 3], 1])
  })

  it.each(Object.entries(CUTS))('by %s gets no attempt with restartInterrupted: false', async (_, cut) => {
    const options = { ...every(MINUTE), restartInterrupted: false, maxHoldMs: MINUTE }
    does(failWhenAborted)
    const first = worker(options)
    await world.advanceTo(10.5 * MINUTE)
    worker(options)
    await cut(first)
    await world.advanceTo(19 * MINUTE)
    expect(starts).toEqual(['10@10'])
  })

  it('in its first attempt still counts as one failure with the later attempts', async () => {
    does(failWhenAborted, fail)
    const first = worker()
    await world.advanceTo(10.5 * MINUTE)
    worker()
    first.process.crash()
    await world.advanceTo(19 * MINUTE)
    expect([starts.length, (await details())?.failuresInARow]).toEqual([4, 1])
  })
})

describe('"Run failed"', () => {
  it('waits for the end of a series of over ten attempts, which counts as one failure', async () => {
    does(failAfter(10 * SECOND))
    worker(every(20 * SECOND, 13))
    await world.advanceTo(10 * MINUTE)
    expect(await world.watchProblems(6 * MINUTE, 5 * SECOND)).toEqual([''])
    await world.advanceTo(18 * MINUTE)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run failed: The last run failed .*broken$/)])
    expect([starts.length, (await details())?.failuresInARow]).toEqual([13, 1])
  })

  it('stays during the series of the next time, until an attempt succeeds', async () => {
    does(fail, fail, fail, fail, failAfter(30 * SECOND), succeed)
    worker()
    await world.advanceTo(19 * MINUTE)
    expect(await world.watchProblems(3 * MINUTE, 5 * SECOND)).toEqual(['Run failed'])
    await world.advanceTo(23 * MINUTE)
    expect(await world.readProblems()).toEqual([])
  })

  it('shows when an attempt is a minute overdue', async () => {
    const { leases } = worker()
    await world.advanceTo(10.5 * MINUTE)
    await world.advanceUntilSettled(leases.close())
    expect(await world.watchProblems(85 * SECOND)).toEqual([''])
    await world.advanceTo(12 * MINUTE + 5 * SECOND)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run failed/)])
  })

  it('does not show while a deploy moves a further attempt to the next process', async () => {
    does(fail, untilAborted)
    const { leases } = worker()
    await world.advanceTo(11.5 * MINUTE)
    await world.advanceUntilSettled(leases.close())
    expect(await world.watchProblems(30 * SECOND)).toEqual([''])
    worker()
    expect(await world.watchProblems(2 * MINUTE)).toEqual([''])
  })
})
