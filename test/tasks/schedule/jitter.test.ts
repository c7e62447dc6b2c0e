// `jitterMs` delays the start of a run, and every other rule counts from that start. The tests run in virtual time, from
// 00:55. With an hour of jitter, the hourly schedule `job` starts at 46 min 57 s past the hour.
import { beforeEach, describe, expect, it } from 'vitest'
import { fixed, type Leases, type Schedule, type ScheduleOptions } from '../../../src/index.js'
import { detectProblems } from '../../../src/tasks/health/problems.js'
import { MIDNIGHT, type Node, untilAborted } from '../cluster.js'
import { DAY, HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let cluster: ObservedCluster
/** Each start, as `SCHEDULED at STARTED`. */
let starts: string[]
let runMs: number
let failuresLeft: number
beforeEach(async () => {
  cluster = new ObservedCluster()
  starts = []
  runMs = SECOND
  failuresLeft = 0
  await advanceTo('00:55')
})

const dateOf = (time: string) => new Date(`2026-01-01T${time}Z`)
const timeOf = (date: Date | number) => new Date(date).toISOString().slice(11, 16)
const advanceTo = (time: string) => cluster.advanceTo(msSinceMidnight(dateOf(time)))
const stopWorker = ({ leases }: Node) => cluster.advanceUntilSettled(leases.close())
const skippedTimes = () => cluster.events('run-skipped').map(({ scheduledFor }) => timeOf(scheduledFor))

function startWorker(options: ScheduleOptions = {}, when: Schedule = HOUR): Node {
  const node = cluster.start()
  node.leases.schedule('job', when, { jitterMs: HOUR, ...options }, async (run) => {
    starts.push(`${timeOf(run.scheduledFor)} at ${timeOf(MIDNIGHT + cluster.time.nowMs)}`)
    await Promise.race([sleepOn(node, runMs), untilAborted(run)])
    if (failuresLeft-- > 0) throw new Error('broken')
  })
  return node
}

/** Leaves the schedule stored, with no process up from 01:10 until `time`. */
async function stayDownUntil(time: string): Promise<void> {
  const worker = startWorker()
  await advanceTo('01:10')
  await stopWorker(worker)
  await advanceTo(time)
}

async function pauseBetween(from: string, until: string): Promise<void> {
  await advanceTo(from)
  await cluster.operate('pause')
  await advanceTo(until)
  await cluster.operate('resume')
}

const requestRunFor = (time: string) =>
  cluster.advanceUntilSettled((cluster.observer.leases as Leases).runNow('job', { scheduledFor: dateOf(time) }))

const readNextRun = async () =>
  (await cluster.advanceUntilSettled(cluster.observer.leases.inspect('job'))).schedule?.nextRun

it.each([
  [10 * MINUTE, ['01:00 at 01:07', '02:00 at 02:07']],
  [HOUR, ['01:00 at 01:46', '02:00 at 02:46']],
  [DAY, ['01:00 at 01:46', '02:00 at 02:46']],
])('with jitterMs %i, two processes start each hourly run once, within that hour', async (jitterMs, expected) => {
  for (let count = 0; count < 2; count++) startWorker({ jitterMs, maxLateMs: 0 })

  await advanceTo('02:59')

  expect(starts).toEqual(expected)
  expect(skippedTimes()).toEqual([])
})

it.each([-1, Number.NaN, Number.POSITIVE_INFINITY, '1h'])('jitterMs %s is rejected', (jitterMs) => {
  expect(() => startWorker({ jitterMs: jitterMs as number })).toThrow(/^jitterMs must be a finite number of ms/)
})

it('a Date keeps its process alive during the delay, even after a manual run', async () => {
  const { process } = startWorker({}, dateOf('01:00'))
  await advanceTo('01:10')
  await cluster.operate('runNow')
  await advanceTo('01:20')
  expect(process.keepsAlive).toBe(true)

  await advanceTo('03:00')

  expect(starts).toEqual(['01:10 at 01:10', '01:00 at 01:46'])
})

it.each([
  ['01:30', ['01:00 at 01:46'], []],
  ['01:48', ['01:00 at 01:48'], []],
  ['01:50', [], ['01:00']],
])(
  'two minutes of maxLateMs count from the delayed start, for a process that starts at %s',
  async (time, started, skipped) => {
    await stayDownUntil(time)

    startWorker({ maxLateMs: 2 * MINUTE })
    await advanceTo('01:59')

    expect(starts).toEqual(started)
    expect(skippedTimes()).toEqual(skipped)
  },
)

it.each([
  ['01:10', '01:20', ['01:00 at 01:46']],
  ['00:58', '01:20', ['01:00 at 01:46']],
  ['01:10', '01:50', []],
])('a pause from %s to %s skips the run only if it covers the delayed start', async (from, until, expected) => {
  startWorker()

  await pauseBetween(from, until)
  await advanceTo('02:30')

  expect(starts).toEqual(expected)
})

it.each([
  [30, ['01:00 at 01:46', '02:00 at 02:46'], []],
  [62, ['01:00 at 01:46'], ['02:00']],
])('a run of %i minutes skips the next one only if it passes the delayed start', async (minutes, started, skipped) => {
  runMs = minutes * MINUTE
  startWorker()

  await advanceTo('03:00')

  expect(starts).toEqual(started)
  expect(skippedTimes()).toEqual(skipped)
})

describe('retryFailed', () => {
  it('retries past the next scheduled time until its delayed start, and counts elapsedMs from the start', async () => {
    const elapsedMinutes: number[] = []
    failuresLeft = 9
    startWorker({
      retryFailed({ elapsedMs }) {
        elapsedMinutes.push(Math.floor(elapsedMs / MINUTE))
        return 25 * MINUTE
      },
    })

    await advanceTo('02:45')

    expect(starts).toEqual(['01:00 at 01:46', '01:00 at 02:11', '01:00 at 02:36'])
    expect(elapsedMinutes).toEqual([0, 25, 50])
  })

  it('a pause over the next delayed start ends the retries', async () => {
    failuresLeft = 9
    startWorker({ retryFailed: fixed({ delayMs: 20 * MINUTE }) })

    await pauseBetween('02:10', '02:50')
    await advanceTo('02:59')

    expect(starts).toEqual(['01:00 at 01:46', '01:00 at 02:06'])
  })

  it('retries a run that a process without jitter has started early', async () => {
    const retryFailed = fixed({ delayMs: 10 * MINUTE })
    failuresLeft = 1
    const previous = startWorker({ jitterMs: 0, retryFailed })
    await advanceTo('01:05')
    await stopWorker(previous)

    startWorker({ retryFailed })
    await advanceTo('01:59')

    expect(starts).toEqual(['01:00 at 01:00', '01:00 at 01:10'])
  })
})

describe('during the delay', () => {
  it('a request for the delayed time does not run it again if it fails', async () => {
    failuresLeft = 1
    startWorker()
    await advanceTo('01:10')

    await requestRunFor('01:00')
    await advanceTo('01:59')

    expect(starts).toEqual(['01:00 at 01:10'])
  })

  it.each([false, true])(
    'a request for the delayed time starts that run early, once (paused: %s)',
    async (isPaused) => {
      startWorker()
      await advanceTo('01:10')
      if (isPaused) await cluster.operate('pause')

      await requestRunFor('01:00')
      await advanceTo('01:20')
      await cluster.operate('resume')
      await advanceTo('02:59')

      expect(starts).toEqual(['01:00 at 01:10', '02:00 at 02:46'])
      const { runs } = await cluster.readTaskStatus('schedule')
      expect(runs[1]?.isRequested).toBe(isPaused)
    },
  )

  it('runIfNew starts the delayed run immediately, and skips nothing', async () => {
    await stayDownUntil('01:20')

    startWorker({ runIfNew: true })
    await advanceTo('01:59')

    expect(starts).toEqual(['01:00 at 01:20'])
    expect(skippedTimes()).toEqual([])
  })

  it('a deploy that adds jitter counts maxLateMs from the new, longer delay', async () => {
    const previous = startWorker({ jitterMs: 0 })
    await advanceTo('00:58')
    await stopWorker(previous)
    await advanceTo('01:47')

    startWorker({ maxLateMs: MINUTE })
    await advanceTo('01:59')

    expect(starts).toEqual(['01:00 at 01:47'])
  })

  it('a deploy that removes the jitter starts the run, although it is later than maxLateMs', async () => {
    await stayDownUntil('01:30')

    startWorker({ jitterMs: 0, maxLateMs: MINUTE })
    await advanceTo('01:59')

    expect(starts).toEqual(['01:00 at 01:30'])
  })

  it('a deploy that removes the delayed time reports it as skipped', async () => {
    await stayDownUntil('01:30')

    startWorker({}, '0 9 * * *')
    await advanceTo('01:59')

    expect(skippedTimes()).toEqual(['01:00'])
  })
})

describe('monitoring', () => {
  it('nextRun is the delayed start, and a run is missed only after it', async () => {
    await stayDownUntil('01:47')
    expect(await readNextRun()).toEqual(dateOf('01:46:56.990'))
    expect(await cluster.readProblems()).toEqual([])

    await advanceTo('01:57')

    expect(await cluster.readProblems()).toEqual([
      'Run missed: A run was due 10 min ago, and no process has started it.',
    ])
  })

  it('the rerun command of a missed run has its scheduled time', async () => {
    runMs = 2 * HOUR
    startWorker()

    await advanceTo('02:50')

    expect(detectProblems(await cluster.readHealth())).toMatchObject([
      { name: 'Run missed', command: expect.stringContaining('2026-01-01T02:00:00.000Z') },
    ])
  })

  it('a process that cannot see a pause during the delay is reported', async () => {
    const { network } = startWorker()
    const { inspect } = network
    network.inspect = async (key, call) => (key.endsWith('#ctrl') ? null : inspect(key, call))
    await advanceTo('01:10')
    await cluster.operate('pause')

    await advanceTo('01:50')

    expect(await cluster.readProblems()).toEqual([expect.stringMatching(/^Pause ignored/)])
  })

  it('beside a process without jitter, each run starts once, and nextRun keeps the longer delay', async () => {
    startWorker()
    const withoutJitter = startWorker({ jitterMs: 0 })
    await advanceTo('01:05')

    await stopWorker(withoutJitter)

    expect(await readNextRun()).toEqual(dateOf('02:46:56.990'))
    await advanceTo('02:59')
    expect(starts).toEqual(['01:00 at 01:00', '02:00 at 02:46'])
  })
})

describe('store calls', () => {
  /** The calls from 01:00 to 04:00, with one process for each of `jitters`. */
  async function countCalls(jitters: number[], cron: string): Promise<number> {
    const ownCluster = new ObservedCluster()
    let calls = 0
    const faults = () => {
      calls++
      return { delayBeforeMs: 1 }
    }
    for (const jitterMs of jitters) ownCluster.start({ faults }).leases.schedule('job', cron, { jitterMs }, () => {})
    await ownCluster.advanceTo(HOUR)

    calls = 0
    await ownCluster.advanceTo(4 * HOUR)
    return calls
  }

  it.each([
    ['before its time', [DAY], '0 9 * * *'],
    ['during its delay', [DAY], '0 2 * * *'],
    ['beside a process with other jitter', [DAY, HOUR], '0 9 * * *'],
  ])('an idle schedule makes no more calls with jitter than without, %s', async (_, jitters, cron) => {
    const callsWithoutJitter = await countCalls(
      jitters.map(() => 0),
      '0 9 * * *',
    )

    expect(callsWithoutJitter).toBeGreaterThan(0)
    expect(await countCalls(jitters, cron)).toBe(callsWithoutJitter)
  })
})
