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

it('a mistake that only croner finds is reported, and ends the task', async () => {
  const cluster = new Cluster()
  const { leases, process } = cluster.start()
  leases.schedule('report', '0 0 * * 1#9', () => {})
  await cluster.advance(1)
  await vi.dynamicImportSettled()
  await cluster.advance(1_000)
  expect(cluster.events('work-failed')).toMatchObject([{ key: 'report', cause: { option: 'cron' } }])
  expect(process.keepsAlive).toBe(false)
})

it('every random pattern for which croner has a time passes the check', () => {
  const draws = new Draws(1)
  const words = [
    '*',
    '?',
    '0',
    '1',
    '2',
    '5',
    '07',
    '12',
    '23',
    '30',
    '31',
    '59',
    '60',
    'L',
    'FEB',
    'dec',
    'sun',
    'FRI',
  ]
  const item = () =>
    draws.pick(words) +
    draws.pick(['', '', '', `-${draws.pick(words)}`]) +
    draws.pick(['', '', '', `/${draws.pick(words)}`])
  let accepted = 0
  for (let round = 0; round < 6_000; round++) {
    const fields = ['0', '0', '*', '*', '*']
    fields[draws.whole(0, 4)] = draws.chance(0.2) ? `${item()},${item()}` : item()
    const pattern = fields.join(' ')
    try {
      if (new Cron(pattern, { utcOffset: 0 }).nextRun() === null) continue
    } catch {
      continue
    }
    accepted++
    expect(syntaxProblem(pattern), pattern).toBeUndefined()
  }
  expect(accepted).toBeGreaterThan(500)
})

it.each([
  ['0 3 * * *', { timezone: 'Europe/Berlin' }, []],
  ['0 9,17 * * *', { timezone: 'Europe/Berlin' }, []],
  ['30 2,14 * * *', { timezone: 'Europe/Berlin' }, [/daylight saving/]],
  ['0 0 30 2 *', {}, [/no date matches/]],
  ['0 12 * * ? *', {}, [/AWS/]],
  ['0 3 * * *', { maxRuns: 1 }, [/paused and maxRuns/]],
  ['0 3 * * *', { paused: true }, [/paused and maxRuns/]],
])("the application's own Cron for %s with %j is accepted with the reports %s", (pattern, options, problems) => {
  const cluster = new Cluster()
  cluster.start().leases.schedule('report', new Cron(pattern, options), () => {})
  const reported = cluster.events('schedule-misconfigured').map(({ problem }) => problem)
  expect(reported).toEqual(problems.map((problem) => expect.stringMatching(problem)))
})
