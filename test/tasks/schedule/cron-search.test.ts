// @module-tag isolated
// The search for the next time at which a cron pattern matches in a time zone. It must give the same results as the
// croner package's own search, and stay fast for patterns that would make that search block.
import { Cron } from 'croner'
import { expect, it } from 'vitest'
import { nextTimes } from '../../../src/index.js'
import { nextCronTime } from '../../../src/tasks/schedule/cron-search.js'
import { DAY, HOUR, MINUTE } from '../health/observed-cluster.js'

// Each row has a zone, an instant at which its UTC offset changes, and a local hour that the change skips or repeats.
it.each([
  ['Europe/Berlin', '2030-03-31T01:00Z', 2],
  ['Europe/Berlin', '2030-10-27T01:00Z', 2],
  ['America/St_Johns', '2030-11-03T04:30Z', 1],
  ['America/Santiago', '2030-09-08T04:00Z', 0],
  ['America/Santiago', '2030-04-07T03:00Z', 23],
  ['America/Nuuk', '2030-03-31T01:00Z', 23],
  ['Australia/Lord_Howe', '2030-10-05T15:30Z', 2], // changes by half an hour
  ['Antarctica/Troll', '2030-10-27T01:00Z', 1], // changes by two hours
  ['Pacific/Apia', '2011-12-30T10:00Z', 12], // skipped a whole day
  ['Africa/Monrovia', '1972-01-07T00:44:30Z', 0], // had an offset that was not a whole number of minutes
])('nextCronTime agrees with croner in %s around the offset change at %s', (timezone, changeAt, hour) => {
  const distancesMs = [-200 * DAY, -3 * DAY - 1, -DAY, -HOUR, -20 * MINUTE, -1, 0, 20 * MINUTE, HOUR]
  const searchStartsMs = distancesMs.map((distanceMs) => Date.parse(changeAt) + distanceMs)
  const month = new Date(changeAt).getUTCMonth() + 1
  const patterns = [`0 ${hour} * * *`, `10,50 ${hour} * ${month} *`, `*/25 ${hour} * * 0,6`, '@hourly', '@daily']

  for (const pattern of patterns) {
    const croner = new Cron(pattern, { timezone, fixedTimeRule: 'no-wildcard' })
    const expected = searchStartsMs.map((afterMs) => croner.nextRun(new Date(afterMs))?.getTime())
    const actual = searchStartsMs.map((afterMs) => nextCronTime(pattern, timezone, afterMs))
    expect(actual, pattern).toEqual(expected)
  }
})

it('nextTimes finds a Monday on 29 February that is 40 years away', () => {
  const times = nextTimes('0 0 29 2 +MON', { after: new Date('2072-03-01') })

  expect(times).toEqual([new Date('2112-02-29')])
})

it('nextTimes rejects a pattern of over 10,000 characters', () => {
  expect(() => nextTimes(`${'0,'.repeat(5_000)}0 * * * *`)).toThrow(/too long/)
})

/** `1W,2W,…,31W`: the weekday that is nearest to each day of the month. */
const NEAREST_WEEKDAYS = Array.from({ length: 31 }, (_, day) => `${day + 1}W`).join()

function measureCpuMs(work: () => void): number {
  const before = process.cpuUsage()
  work()
  return process.cpuUsage(before).user / 1_000
}

/**
 * The CPU time of the slowest search that a pattern can need: croner tries 31 nearest weekdays in the 28 years that
 * contain every possible calendar. It serves as the baseline, because a slow machine affects it as much as it affects
 * `nextTimes`. The searches that Holdfast must avoid cover 400 years.
 */
const SLOWEST_SEARCH_MS = measureCpuMs(() =>
  new Cron(`0 0 0 ${NEAREST_WEEKDAYS} * +0,6 2001-2028`, { utcOffset: 0 }).nextRun(new Date(0)),
)

it.each([
  ['every second of a skipped hour', '* * 2 * 3 0L', 'Europe/Berlin', /daylight saving/],
  ['every second of two skipped hours', '* * 1,2 * 3 0L', 'Antarctica/Troll', /daylight saving/],
  ['fixed times in a skipped last hour', '0-59 0-59 23 24-30 3 +6', 'America/Nuuk', /daylight saving/],
  ['an hour that is skipped in most years', '* * 2 * 3 0#4', 'Europe/Berlin', /^2030-03-24/],
  ['nearest weekdays on a weekend', `0 0 ${NEAREST_WEEKDAYS} * +0,6`, 'UTC', /no date matches it/],
  ['a long list of names', `0 0 * * ${'sun-sun,'.repeat(1_200)}!`, 'UTC', /the weekday must be/],
  ['a megabyte of text', `0 0 * * ${'sun-sun,'.repeat(125_000)}1`, 'UTC', /too long/],
])('for %s, nextTimes takes less CPU time than three searches of 28 years', (_, cron, timezone, expected) => {
  let timeOrError: unknown
  const cpuMs = measureCpuMs(() => {
    try {
      timeOrError = nextTimes({ cron, timezone }, { after: new Date('2030-01-01') })[0]?.toISOString()
    } catch (error) {
      timeOrError = String(error)
    }
  })

  expect(cpuMs).toBeLessThan(3 * SLOWEST_SEARCH_MS)
  expect(timeOrError).toMatch(expected)
})
