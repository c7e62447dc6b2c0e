// A schedule set stays within its concurrency limit. A scheduled run starts again only if `retryFailed` retries it, or
// if it was interrupted. Each failed attempt is reported.
import { expect } from 'vitest'
import type { Feature, LogLine, Scenario } from '../feature.js'
import { storeFaultWarnings } from '../turns.js'
import lock from './lock.js'
import schedule from './schedule.js'

const MAX_ATTEMPTS = 3

/** A run whose end is not recorded counts as interrupted, and starts again. */
const mayInterruptRuns = (scenario: Scenario) =>
  scenario.event === 'crash-loop' || storeFaultWarnings(scenario).length > 0

const isSameAttempt = (a: LogLine, b: LogLine) => a.id === b.id && a.startMs === b.startMs

function expectWithinLimit(finishedRuns: readonly LogLine[]): void {
  for (const { startMs, limit } of finishedRuns) {
    const concurrent = finishedRuns.filter((other) => other.startMs <= startMs && startMs < other.endMs)
    const details = JSON.stringify(concurrent)
    expect(concurrent.length, `too many working runs: ${details}`).toBeLessThanOrEqual(limit)
    expect(new Set(concurrent.map(({ id }) => id)).size, `two runs of one entry: ${details}`).toBe(concurrent.length)
  }
}

function expectOnlyReportedRetries(lines: readonly LogLine[]): void {
  const starts = lines.filter(({ type }) => type === 'started')
  const find = (type: string, start: LogLine) => lines.find((line) => line.type === type && isSameAttempt(line, start))
  for (const start of starts) {
    const attempts = starts.filter(({ id, time }) => id === start.id && time === start.time)
    const details = JSON.stringify(attempts)

    expect(attempts.length, `too many attempts: ${details}`).toBeLessThanOrEqual(MAX_ATTEMPTS)
    if (find('worked', start)?.fails) expect(find('reported', start), `an unreported failure: ${details}`).toBeDefined()
    if (attempts.some(({ startMs }) => startMs > start.startMs))
      expect(find('reported', start)?.retryInMs, `a retry that no failure report announced: ${details}`).toBeDefined()
  }
}

export default {
  runsIn({ store, event }) {
    // On a small machine, MongoDB is too slow for a retry within two seconds if it has three members, or ten
    // times the keys of the other features.
    if (store === 'mongodb') return !['silent-member', 'tenfold-keys'].includes(event) && !event.includes('failover')
    // The other stores have a limit of 1 and are slow for each run, so they run in only two events of the soak.
    return ['postgres', 'redis', 'mysql'].includes(store) || ['rolling-deploy', 'crash-loop'].includes(event)
  },

  // Entries with an even id are due on even seconds, and the others on odd seconds.
  prepare: (pool) =>
    pool.query(`create table syncs (id int primary key, cron text);
      insert into syncs select id, id % 2 || '-59/2 * * * * *' from generate_series(0, 5) id;
      create table sync_attempts (tenant text, id int, time int8, primary key (tenant, id, time))`),
  jobs: ['sync', 'retry'],

  expectSafe(evidence) {
    const { lines, storeWasUnsafe, killed } = evidence
    expectWithinLimit(
      lines.filter(({ type, startMs, endMs }) => type === 'worked' && ![startMs, endMs].some(storeWasUnsafe)),
    )
    // Killed processes are left out, because a kill can interrupt a run in any scenario.
    if (!mayInterruptRuns(evidence)) expectOnlyReportedRetries(lines.filter(({ process }) => !killed.includes(process)))
  },

  warnings(scenario) {
    const { must = [], may = [] } = schedule.warnings(scenario)
    const cannotList = scenario.event === 'changed-credentials' && scenario.store === 'postgres'
    // On a busy machine, the next run can be due, two seconds later, before a retry starts. The retry is then given up.
    return {
      must: cannotList ? ['HOLDFAST_WORK_FAILED'] : must,
      may: [...may, ...Object.values(lock.warnings(scenario)).flat(), 'HOLDFAST_RUN_GIVEN_UP'],
    }
  },
} satisfies Feature
