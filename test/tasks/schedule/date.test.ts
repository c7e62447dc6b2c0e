// A schedule with a `Date` runs once per name. The tests run in virtual time, and begin at 03:00.
import { beforeEach, expect, it } from 'vitest'
import { fixed, nextTimes, type ScheduleOptions } from '../../../src/index.js'
import { MIDNIGHT } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND } from '../health/observed-cluster.js'

let cluster: ObservedCluster
/** The scheduled time of each start, in hours after midnight. */
let startedHours: number[]
let shouldFail: boolean
beforeEach(async () => {
  cluster = new ObservedCluster()
  startedHours = []
  shouldFail = false
  await cluster.advanceTo(3 * HOUR)
})

const atHour = (hour: number) => new Date(MIDNIGHT + hour * HOUR)

function startWorker(hour: number, options: ScheduleOptions = {}, { leases } = cluster.start()) {
  const task = leases.schedule('job', atHour(hour), options, ({ scheduledFor }) => {
    startedHours.push(msSinceMidnight(scheduledFor) / HOUR)
    if (shouldFail) throw new Error('broken')
  })
  return { stop: () => cluster.advanceUntilSettled(task.stop()) }
}

/** Stores the schedule, and stops its worker a second later. */
async function registerAndStop(hour: number): Promise<void> {
  const worker = startWorker(hour)
  await cluster.advance(SECOND)
  await worker.stop()
}

async function backfill(hour: number): Promise<void> {
  await cluster.advanceUntilSettled(cluster.observer.leases.runNow('job', { scheduledFor: atHour(hour) }))
  await cluster.advance(MINUTE)
}

it('one process runs it at its date, and a later deploy neither repeats nor reports it', async () => {
  for (const _ of [1, 2, 3]) startWorker(4)
  await cluster.advanceTo(4 * HOUR - 1)
  expect(startedHours).toEqual([])
  expect((await cluster.readTaskStatus('schedule')).pattern).toBe('once at 2026-01-01T04:00:00.000Z')

  await cluster.advanceTo(4.5 * HOUR)
  startWorker(4)
  await cluster.advanceTo(6 * HOUR)

  expect(startedHours).toEqual([4])
  expect([...cluster.events('schedule-misconfigured'), ...cluster.events('run-skipped')]).toEqual([])
  expect(await cluster.readProblems()).toEqual([])
})

it('of several dates for one name, the earliest runs, and each other process reports that once', async () => {
  for (const hour of [5, 4, 4.5]) startWorker(hour)
  await cluster.advanceTo(6 * HOUR)

  expect(startedHours).toEqual([4])
  const report = { problem: expect.stringContaining('has run for 2026-01-01T04:00:00.000Z') }
  expect(cluster.events('schedule-misconfigured')).toMatchObject([report, report])
  expect(await cluster.readProblems()).toEqual([])
})

it.each([
  ['a later time', 5],
  ['an earlier time', 3.5],
  ['a time before the schedule was stored', 2.5],
])('a date that has not run can move to %s', async (_, hour) => {
  await registerAndStop(4)

  startWorker(hour)
  await cluster.advanceTo(6 * HOUR)

  expect(startedHours).toEqual([hour])
  expect(cluster.events('schedule-misconfigured')).toEqual([])
})

it('a new schedule runs a past date within maxLateMs', async () => {
  startWorker(1, { maxLateMs: 3 * HOUR })
  await cluster.advance(SECOND)

  expect(startedHours).toEqual([1])
})

it('an older date is reported as skipped, and can be backfilled', async () => {
  startWorker(1)
  await cluster.advance(10 * MINUTE)
  expect(startedHours).toEqual([])
  expect(cluster.events('run-skipped')).toHaveLength(1)

  await backfill(1)

  expect(startedHours).toEqual([1])
  expect(await cluster.readProblems()).toEqual([])
})

it('a failed run is not repeated, and can be backfilled', async () => {
  shouldFail = true
  startWorker(4)
  await cluster.advanceTo(4.5 * HOUR)
  expect(startedHours).toEqual([4])

  shouldFail = false
  await backfill(4)

  expect(startedHours).toEqual([4, 4])
})

it('retryFailed repeats the run', async () => {
  shouldFail = true
  startWorker(4, { retryFailed: fixed({ delayMs: MINUTE }) })
  await cluster.advanceUntil(() => startedHours.length === 2, 2 * HOUR)
  shouldFail = false
  await cluster.advanceTo(5 * HOUR)

  expect(startedHours).toEqual([4, 4, 4])
})

it('after its run has succeeded, the task serves a manual run at once, and forget is refused', async () => {
  startWorker(4)
  await cluster.advanceTo(5 * HOUR)

  await cluster.operate('runNow')
  await cluster.advance(MINUTE)

  expect(startedHours.map(Math.floor)).toEqual([4, 5])
  await expect(cluster.advanceUntilSettled(cluster.observer.leases.forget('job'))).rejects.toThrow(/in use|still/)
})

it('the task keeps the process alive only until its run has succeeded', async () => {
  const node = cluster.start()
  startWorker(4, {}, node)
  await cluster.advance(MINUTE)
  expect(node.process.keepsAlive).toBe(true)

  await cluster.advanceTo(4.1 * HOUR)

  expect(node.process.keepsAlive).toBe(false)
})

it('a manual run does not replace the scheduled one', async () => {
  startWorker(4)
  await cluster.advance(SECOND)
  await cluster.operate('runNow')
  await cluster.advanceTo(5 * HOUR)

  expect(startedHours.map(Math.floor)).toEqual([3, 4])
})

it('a date that is skipped after a successful manual run can still be backfilled', async () => {
  const worker = startWorker(4)
  await cluster.advance(SECOND)
  await cluster.operate('runNow')
  await cluster.advance(MINUTE)
  await worker.stop()
  await cluster.advanceTo(6 * HOUR)
  startWorker(4)
  await cluster.advance(MINUTE)

  await backfill(4)

  expect(startedHours.map(Math.floor)).toEqual([3, 4])
})

it('a date that passes during a pause does not run after it, but can be backfilled', async () => {
  startWorker(4)
  await cluster.advance(SECOND)
  await cluster.operate('pause')
  await cluster.advanceTo(4.25 * HOUR)
  await cluster.operate('resume')
  await cluster.advanceTo(4.5 * HOUR)
  expect(startedHours).toEqual([])

  await backfill(4)
  expect(startedHours).toEqual([4])
})

it('a client rejects a second date for a name until its first schedule is stopped', async () => {
  const node = cluster.start()
  const worker = startWorker(4, {}, node)
  expect(() => startWorker(5, {}, node)).toThrow('stop that one first')

  await worker.stop()
  startWorker(5, {}, node)
  await cluster.advanceTo(6 * HOUR)

  expect(startedHours).toEqual([5])
})

it('an invalid date and runIfNew are rejected', () => {
  expect(() => startWorker(Number.NaN)).toThrow('must be a valid Date')
  expect(() => startWorker(4, { runIfNew: true })).toThrow('cannot be used with a Date')
})

it('nextTimes returns the date until it has passed', () => {
  expect(nextTimes(atHour(4), { after: atHour(3), count: 2 })).toEqual([atHour(4)])
  expect(nextTimes(atHour(4), { after: atHour(4) })).toEqual([])
})

it.each([
  ['a timestamp', MIDNIGHT + 3 * HOUR, /a number is an interval. For a single run, pass new Date\(timestamp\)/],
  ['an ISO string', '2026-01-01T03:00:00Z', /it is a date, not a pattern. For a single run, pass a Date/],
])('%s is rejected, and runs once it is wrapped in a Date', async (_, when, advice) => {
  const { leases } = cluster.start()
  let runs = 0
  expect(() => leases.schedule('sale', when, () => runs++)).toThrow(advice)
  expect(() => nextTimes(when)).toThrow(advice)

  leases.schedule('sale', new Date(when), () => runs++)
  await cluster.advance(SECOND)

  expect(runs).toBe(1)
})

it.each([50, 100])('an interval of %i years is not taken for a timestamp', (years) => {
  const everyMs = years * 365 * 24 * HOUR

  expect(nextTimes(everyMs, { after: new Date(0) })).toEqual([new Date(everyMs)])
})
