// `nextTimes` validates a schedule and previews its run times. The last tests cover how `schedule` copes with a custom
// timetable whose `nextRun` throws or returns undefined.
import { Cron } from 'croner'
import { expect, it } from 'vitest'
import { nextTimes, type Schedule } from '../../../src/index.js'
import { MIDNIGHT } from '../cluster.js'
import { MINUTE, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

/** The day before daylight saving time begins in Europe. */
const after = new Date('2026-03-28T00:00:00Z')
/** The farthest that a valid `Date` can be from 1970, in either direction. */
const DATE_RANGE_MS = 8.64e15

const formatUtc = (times: Date[]) => times.map((time) => time.toISOString().slice(5, 16))

it('nextTimes keeps the local time of a pattern across a daylight saving change', () => {
  const times = nextTimes({ cron: '0 9 * * *', timezone: 'Europe/Berlin' }, { count: 3, after })

  expect(formatUtc(times)).toEqual(['03-28T08:00', '03-29T07:00', '03-30T07:00'])
})

it('nextTimes accepts an interval, excludes `after` itself, and returns fewer times if a timetable ends', () => {
  expect(formatUtc(nextTimes(MINUTE, { count: 2, after }))).toEqual(['03-28T00:01', '03-28T00:02'])

  const onlyTime = new Date('2026-04-01T00:00:00Z')
  const timetable = { nextRun: (time: Date) => (time < onlyTime ? onlyTime : null) }
  expect(nextTimes(timetable, { count: 5, after })).toEqual([onlyTime])
})

it('nextTimes uses UTC if the time zone is null, as scheduleEach does', () => {
  expect(formatUtc(nextTimes({ cron: '0 9 * * *', timezone: null }, { after }))).toEqual(['03-28T09:00'])
})

it('by default, nextTimes returns only the first time after the present', () => {
  const beforeMs = Date.now()

  const timesMs = nextTimes('* * * * *').map((time) => time.getTime())

  expect(timesMs).toEqual([expect.toSatisfy((timeMs: number) => timeMs > beforeMs && timeMs <= Date.now() + MINUTE)])
})

it.each<Schedule>(['61 * * * *', '0 0 30 2 *', { cron: '0 3 * * *', timezone: 'Mars/Olympus' }, 0, null as never])(
  'nextTimes throws the same error as schedule for %j',
  (when) => {
    const catchError = (call: () => unknown) => {
      try {
        call()
      } catch (error) {
        return error
      }
      return expect.unreachable()
    }

    const nextTimesError = catchError(() => nextTimes(when))
    const scheduleError = catchError(() => new ObservedCluster().start().leases.schedule('job', when, () => {}))

    expect(nextTimesError).toEqual(scheduleError)
  },
)

it.each([
  { count: 0 },
  { count: 1_001 },
  { after: '2026-01-01' },
  { after: new Date(Number.NaN) },
  { cout: 3 }, // misspelled
])('nextTimes rejects the options %j', (options) =>
  expect(() => nextTimes('@daily', options as never)).toThrow(/^(count|after|cout) /),
)

it('nextTimes rejects a misspelled column, and suggests the right name', () => {
  expect(() => nextTimes({ everyMs: MINUTE, startAt: after } as never)).toThrow(/use startsAt/)
})

const callSchedule = (when: Schedule) => new ObservedCluster().start().leases.schedule('job', when, () => {})

it.each<[Schedule, string, RegExp]>([
  [{ cron: '0 9 * * *', timezone: 'BST' }, 'timezone', /Asia\/Dhaka/],
  ['CRON_TZ=EST 0 9 * * *', 'timezone', /stands for America\/Panama/],
  ['0 9 1-7 * MON', 'cron', /Put \+ before the weekday/],
  ['* /5 * * * *', 'cron', /the space in "\* \/5" makes six fields/],
  ['CRON_TZ=Asia/Tokyo 0 *\t /2 * * *', 'cron', /Remove the space, or write "\* \*\/2"/],
  [new Cron('0 3 * * *', { maxRuns: 1 }), 'when', /maxRuns/],
])('schedule and nextTimes reject a likely mistake (%#)', (when, option, problem) => {
  const error = expect.objectContaining({ code: 'INVALID_ARGUMENT', option, message: expect.stringMatching(problem) })

  expect(() => callSchedule(when)).toThrow(error)
  expect(() => nextTimes(when)).toThrow(error)
})

it.each<Schedule>([
  '/5 * * * *',
  '* /5 * * *',
  '0 /5 * * * *',
  '* */5 * * * *',
  '* * * * * *',
  'TZ=CET @daily',
  'TZ=JST @daily',
  MINUTE,
])('schedule and nextTimes accept %j', (when) => {
  expect(() => callSchedule(when)).not.toThrow()
  expect(() => nextTimes(when, { after })).not.toThrow()
})

it('nextTimes ignores the time zone of an interval', () => {
  expect(nextTimes({ everyMs: MINUTE, timezone: 'BST' })).toHaveLength(1)
})

it('schedule and nextTimes reject a pattern that never matches in its time zone', () => {
  // Berlin skips the hour from 02:00 on the last Sunday of March.
  const when = { cron: '* * 2 * 3 0L', timezone: 'Europe/Berlin' }

  expect(() => nextTimes(when)).toThrow(/^cron is invalid: no date matches the pattern in Europe\/Berlin/)
  expect(() => callSchedule(when)).toThrow(/daylight saving skips all its times/)
})

it('nextTimes returns no times after the year 9999, and does not reject the pattern for that', () => {
  for (const afterMs of [DATE_RANGE_MS, Date.UTC(9999, 11, 31, 12)])
    expect(nextTimes('@daily', { after: new Date(afterMs) })).toEqual([])
})

it('nextTimes accepts the earliest valid Date as `after`, and does not take the pattern to have ended', () => {
  expect(nextTimes('@hourly', { after: new Date(-DATE_RANGE_MS) })).toEqual([new Date('0001-01-01T00:00Z')])
  expect(formatUtc(nextTimes('@hourly', { after }))).toEqual(['03-28T01:00'])
})

/**
 * Starts a job that runs for a second every minute, and calls `onRunEnd` as its last step. Its `nextRun` throws while
 * `calendar.isBroken` is set.
 */
function startJobWithBreakableCalendar(onRunEnd: (markDone: () => void) => void = () => {}) {
  const cluster = new ObservedCluster()
  const node = cluster.start()
  const calendar = { isBroken: false }
  const nextRun = (time: Date) => {
    if (calendar.isBroken) throw new Error('no calendar')
    return new Date((Math.floor(time.getTime() / MINUTE) + 1) * MINUTE)
  }

  const scheduledMinutes: number[] = []
  node.leases.schedule('job', { nextRun }, { restartInterrupted: true }, async ({ scheduledFor, markDone }) => {
    scheduledMinutes.push(scheduledFor.getUTCMinutes())
    await sleepOn(node, SECOND)
    onRunEnd(markDone)
  })
  return { cluster, calendar, scheduledMinutes }
}

it('a nextRun that throws between runs is reported, and no run is missed once it recovers', async () => {
  const { cluster, calendar, scheduledMinutes } = startJobWithBreakableCalendar()
  await cluster.advanceTo(1.5 * MINUTE)

  calendar.isBroken = true
  await cluster.advanceTo(2 * MINUTE + 2 * SECOND)
  calendar.isBroken = false
  await cluster.advanceTo(3.5 * MINUTE)

  expect(scheduledMinutes).toEqual([1, 2, 3])
  expect(cluster.events('work-failed')[0]).toMatchObject({ cause: { message: 'no calendar' }, retryInMs: SECOND })
})

it.each([false, true])(
  'a run is recorded as successful and not repeated if nextRun throws as it ends (markDone: %s)',
  async (callsMarkDone) => {
    const { cluster, calendar, scheduledMinutes } = startJobWithBreakableCalendar((markDone) => {
      calendar.isBroken = scheduledMinutes.length === 1
      if (callsMarkDone) markDone()
    })

    await cluster.advanceTo(1.5 * MINUTE)
    calendar.isBroken = false
    await cluster.advanceTo(2.5 * MINUTE)

    expect(scheduledMinutes).toEqual([1, 2])
    expect(cluster.events('run-interrupted')).toEqual([])
    expect((await cluster.readTaskStatus('schedule')).runs.map(({ outcome }) => outcome)).toEqual(['ok', 'ok'])
  },
)

it('a timetable that ends by returning undefined instead of null runs all its dates without an error', async () => {
  const cluster = new ObservedCluster()
  const dates = [1, 2].map((minute) => new Date(MIDNIGHT + minute * MINUTE))
  const timetable = { nextRun: (time: Date) => dates.find((date) => date > time) as Date }
  const runs: Date[] = []
  cluster.start().leases.schedule('job', timetable, ({ scheduledFor }) => runs.push(scheduledFor))

  await cluster.advanceTo(5 * MINUTE)

  expect(runs).toEqual(dates)
  expect(cluster.events('work-failed')).toEqual([])
})
