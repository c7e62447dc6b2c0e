// Narrows the web UI's list by search, state and error, and finds the failed runs that can be retried together.
import { getOrInsert } from '../core/maps.js'
import type { FailedRun, ListFilter, RetryBatch, Row, ScheduleState } from './views.js'

const ERRORS_MAX = 50
const RUNS_PER_BATCH_MAX = 1_000

/** `failed` and `missed` follow the problems, so that their counts agree with `holdfast check`. */
const STATE_TESTS: Readonly<Record<ScheduleState, (row: Row) => boolean>> = {
  failed: ({ problems }) => problems.some(({ name }) => name === 'Run failed'),
  missed: ({ problems }) => problems.some(({ name }) => name === 'Run missed'),
  paused: ({ schedule }) => schedule?.pausedMs !== undefined,
  requested: ({ schedule }) => schedule?.requestedMs !== undefined,
  running: ({ schedule }) => schedule?.lastRun?.outcome === 'running',
}

const errorOf = ({ schedule }: Row): string => schedule?.error ?? 'No error was recorded'

/** A set owns all schedules whose names begin with its own and a colon. */
export const isOwnedBySet = ({ kind, key }: Row, set: string): boolean =>
  kind === 'schedule' && key.startsWith(`${set}:`)

/**
 * The search also covers errors, because errors that contain a tenant's id cannot be selected by their whole text.
 * `endedKeys` are locks that are no longer in use. They appear only in search results.
 */
export function applyFilter(allRows: readonly Row[], endedKeys: readonly string[], filter: ListFilter) {
  const { kind, state, error, set } = filter
  const search = filter.search.trim().toLowerCase()
  const matchesSearch = (text: string): boolean => text.toLowerCase().includes(search)
  const foundRows = allRows.filter(
    (row) =>
      (kind === '' || row.kind === kind) &&
      (set === '' || isOwnedBySet(row, set)) &&
      [row.key, row.schedule?.error ?? '', ...listProcessNames(row)].some(matchesSearch),
  )

  const rowsByState = new Map(Object.entries(STATE_TESTS).map(([name, test]) => [name, foundRows.filter(test)]))
  const rowsByError = new Map<string, Row[]>()
  for (const row of rowsByState.get('failed') ?? []) getOrInsert(rowsByError, errorOf(row), () => []).push(row)
  const countEach = (groups: Map<string, Row[]>) => [...groups].map(([name, { length }]) => [name, length] as const)

  const isSearchingLocks = search !== '' && state + error + set === '' && (kind === '' || kind === 'lease')
  return {
    rows: error === '' ? (rowsByState.get(state) ?? foundRows) : (rowsByError.get(error) ?? []),
    endedKeys: isSearchingLocks ? endedKeys.filter(matchesSearch) : [],
    stateCounts: Object.fromEntries(countEach(rowsByState)),
    errorCounts: countEach(rowsByError)
      .sort((a, b) => b[1] - a[1])
      .slice(0, ERRORS_MAX),
  }
}

function listProcessNames({ holders, waiting, partitions, schedule }: Row): string[] {
  const processes = [...holders, ...(partitions?.owners ?? []), ...(schedule?.lastRun ? [schedule.lastRun] : [])]
  return [...processes.map(({ holder }) => holder), ...(waiting?.holders ?? [])]
}

/** Largest first. A batch never spans two jobs, because only one of them may be safe to run twice. */
export function buildRetryBatches(rows: readonly Row[]): RetryBatch[] {
  const { failed, paused, requested, running } = STATE_TESTS
  const runsBySet = new Map<string, FailedRun[]>()
  for (const row of rows.filter((row) => failed(row) && !paused(row) && !requested(row) && !running(row))) {
    const { set, retryableMs, lastRun } = row.schedule ?? {}
    if (set === undefined || retryableMs === undefined || lastRun === undefined) continue
    const run = { key: row.key, scheduledMs: retryableMs, error: errorOf(row), lastStartMs: lastRun.startMs }
    getOrInsert(runsBySet, set, () => []).push(run)
  }

  return [...runsBySet]
    .map(([set, runs]) => ({ set, count: runs.length, runs: runs.slice(0, RUNS_PER_BATCH_MAX) }))
    .sort((a, b) => b.count - a.count)
}
