// Cron patterns: their times, and the messages for patterns that would not do what their author expects.
import { Cron } from 'croner'
import { expect, it, vi } from 'vitest'
import type { CronSchedule } from '../../../src/index.js'
import { loadCron, parseCron } from '../../../src/tasks/schedule/cron.js'
import { syntaxProblem } from '../../../src/tasks/schedule/cron-pattern.js'
import { nextTimeOf, timesBetween } from '../../../src/tasks/schedule/times.js'
import { Draws } from '../../../src/testing/simulation/draws.js'
import { Cluster } from '../cluster.js'

async function timesOf(when: string | CronSchedule, from: string, hours: number): Promise<string[]> {
  const next = nextTimeOf(await loadCron(parseCron(when)))
  const times = timesBetween(next, Date.parse(from), Date.parse(from) + hours * 3_600_000, 10)
  return times.map((time) => new Date(time).toISOString().slice(11, 16))
}

it.each([
  ['0 3 * * *', '2026-01-01T03:00:00.000Z'],
  ['CRON_TZ=Europe/Berlin 0 3 * * *', '2026-01-01T02:00:00.000Z'],
  [{ cron: '0 3 * * *', timezone: 'Europe/Berlin' }, '2026-01-01T02:00:00.000Z'],
])('a job with the schedule %j runs at %s', async (when, expected) => {
  const cluster = new Cluster()
  const runs: string[] = []
  cluster.start().leases.schedule('report', when, (run) => runs.push(run.scheduledFor.toISOString()))
  await cluster.advance(1)
  await vi.dynamicImportSettled()
  await cluster.advance(4 * 3_600_000)
  expect(runs).toEqual([expected])
})

it('0/5 means every five minutes', async () => {
  expect(await timesOf('0/5 * * * *', '2030-01-01T00:00Z', 0.25)).toEqual(['00:05', '00:10', '00:15'])
})

it.each([
  ['2030-10-26T23:00Z', ['00:30', '13:30']],
  ['2030-03-30T23:00Z', ['01:00', '12:30']],
])('a list of fixed hours runs once each in the night of daylight saving from %s', async (from, expected) => {
  expect(await timesOf({ cron: '30 2,14 * * *', timezone: 'Europe/Berlin' }, from, 20)).toEqual(expected)
})

it.each([
  ['0 0 30 2 *', /no date matches it/],
  ['0 0 31 apr,jun *', /no date matches it/],
  ['0 0 31 2-2 *', /no date matches it/],
  [{ cron: '0 0 30W 2 *' }, /no date matches it/],
  [{ cron: '0 0 1 * +MON#2' }, /no date matches it/],
  ['0 0 * * 1#9', /the weekday must be .* 5#1 to 5#5/],
  [{ cron: '0 0 L-2 * *' }, /the day of the month must be .* L, LW or 15W/],
  ['60 0 3 * * *', /the second must be from 0 to 59/],
  ['0 25 * * *', /the hour must be from 0 to 23/],
  ['*/0 * * * *', /the minute must be/],
  ['0 3 * *', /five or six fields/],
  ['@reboot', /five or six fields/],
  ['0 12 * * ? *', /AWS/],
  ['0 12 ? * MON *', /AWS/],
  ['0 0 12 ? * 2', /Quartz/],
  ['0 0 */2 * 1', /crontab requires both/],
  [{ cron: '@daily', timezone: 'Berlin' }, /timezone must be a name such as/],
  [{ cron: 'CRON_TZ=UTC @daily', timezone: 'Europe/Berlin' }, /must not differ/],
  [{ cron: '@daily', tz: 'UTC' }, /tz is not an option/],
  [{ cron: 5 }, /cron must be a string/],
])('schedule throws at once for %j', (when, message) => {
  expect(() => new Cluster().start().leases.schedule('report', when as never, () => {})).toThrow(message)
})

const SOAK = process.env.HOLDFAST_SOAK === '1'
const WORDS = '* ? 0 1 2 5 6 7 8 07 12 23 29 30 31 59 60 L LW 1W 30W 32W FEB dec sun FRI'.split(' ')

it('the check accepts exactly those random patterns for which croner has a time', {
  timeout: SOAK ? 600_000 : 60_000,
}, () => {
  const draws = new Draws(1)
  const maybe = (text: string) => (draws.chance(0.2) ? text : '')
  const word = () => draws.pick(WORDS)
  const item = () => word() + maybe(`-${word()}`) + maybe(`/${word()}`) + maybe(draws.pick(['L', `#${word()}`]))
  const counts = { accepted: 0, refused: 0, never: 0 }
  for (let round = 0; round < (SOAK ? 200_000 : 6_000); round++) {
    const fields = ['0', '0', '*', '*', '*']
    if (draws.chance(0.05)) {
      fields[2] = draws.pick(['1', '8', '29', '30', '31', 'L', 'LW', '1W', '29W', '31W', '30-31', '31/2'])
      fields[3] = draws.pick(['2', '2-2', '2/12', '4-6/2', '2,3'])
      fields[4] =
        draws.pick(['', '+']) + draws.pick(['*', '*,1', '6', '7', '1#1', '1#5', '5L', '0-7/7#2', '6/2', '1/2'])
    } else fields[draws.whole(0, 4)] = maybe(draws.pick(['+', '', ''])) + item() + maybe(`,${item()}`)
    const pattern = fields.join(' ')
    const verdict = verdictOfCroner(pattern)
    counts[verdict]++
    const problem = syntaxProblem(pattern)
    expect(problem === undefined ? 'accepted' : /no date/.test(problem) ? 'never' : 'refused', pattern).toBe(verdict)
  }
  expect(counts.accepted).toBeGreaterThan(500)
  expect(counts.never).toBeGreaterThan(50)
})

function verdictOfCroner(pattern: string): 'accepted' | 'refused' | 'never' {
  try {
    return new Cron(pattern, { utcOffset: 0, sloppyRanges: true }).nextRun() === null ? 'never' : 'accepted'
  } catch {
    return 'refused'
  }
}

it.each([
  ['0 3 * * *', { timezone: 'Europe/Berlin' }, []],
  ['0 9,17 * * *', { timezone: 'Europe/Berlin' }, []],
  ['30 2,14 * * *', { timezone: 'Europe/Berlin' }, [/daylight saving/]],
  ['0 0 30 2 *', {}, [/no date matches/]],
  ['0 0 0 30 2 * 2030', {}, [/no date matches/]],
  ['0 12 * * ? *', {}, [/AWS/]],
  ['0 3 * * *', { maxRuns: 1 }, [/paused and maxRuns/]],
  ['0 3 * * *', { paused: true }, [/paused and maxRuns/]],
])("the application's own Cron for %s with %j is accepted with the reports %s", (pattern, options, problems) => {
  const cluster = new Cluster()
  cluster.start().leases.schedule('report', new Cron(pattern, options), () => {})
  const reported = cluster.events('schedule-misconfigured').map(({ problem }) => problem)
  expect(reported).toEqual(problems.map((problem) => expect.stringMatching(problem)))
})
