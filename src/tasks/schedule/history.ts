// The past runs of a job, which `<name>#last` keeps beside the latest run, as pure functions.
import { findUnresolvedRuns } from '../health/attempts.js'
import type { RunStatus } from '../health/status.js'
import {
  buildRecordThatFits,
  HISTORY_ENTRIES_MAX,
  HOLDER_BYTES_MAX,
  stringOrUndefined,
  timestampOrUndefined,
  truncateForStorage,
} from '../health/stored-text.js'
import type { ControlRecord } from './control.js'
import type { ScheduleDescription } from './description.js'
import type { PastRun, ProgressRecord, RunHistory } from './progress.js'

/** The past, including the latest run. */
export function historyWithLatestRun({
  past = { runs: [], failures: 0 },
  run,
}: Pick<ProgressRecord, 'past' | 'run'>): RunHistory {
  if (run === undefined) return past
  const { token: _, kept: __, nextAttemptAt: ___, ...entry } = run
  const runs = [{ ...entry, holder: truncateForStorage(String(run.holder), HOLDER_BYTES_MAX) }, ...past.runs]
  if (run.outcome === 'ok') {
    const failures = run.requested ? Math.min(past.failures, failuresAfter(run.time, runs)) : 0
    return { runs, okAt: run.startedAt + (run.durationMs ?? 0), failures }
  }
  if (isShutdown(run)) return { ...past, runs, shutdowns: (past.shutdowns ?? 0) + 1 }
  const isNewFailure = run.outcome !== undefined && (run.attempt === undefined || past.failures === 0)
  return { ...past, runs, failures: past.failures + Number(isNewFailure) }
}

const isShutdown = ({ outcome, shutdown }: PastRun): boolean => outcome === 'interrupted' && shutdown === true

/** How many scheduled times after `time` are still failed. */
const failuresAfter = (time: number, runs: readonly PastRun[]): number =>
  findUnresolvedRuns(runs.map(toRunStatus)).filter(({ scheduledMs }) => scheduledMs > time).length

/** The value to store: `progress` with this process's description, and with as many past runs as fit. */
export function encodeProgress(progress: ProgressRecord, description: ScheduleDescription): ProgressRecord {
  const { past, pattern: _, timezone: __, ...rest } = progress
  if (past === undefined) return { ...rest, ...description }
  return buildRecordThatFits(byImportance(past.runs, progress.run).slice(0, HISTORY_ENTRIES_MAX - 1), (kept) => {
    const runs = past.runs.filter((run) => kept.includes(run))
    return { ...rest, ...description, past: { ...past, runs } }
  })
}

/**
 * Orders past runs for a full history, which drops the last ones: first the earlier attempts of a repeated time, then
 * the oldest runs. Requested runs never push out the latest scheduled time, whose failure must stay visible. A run
 * that makes up for an earlier time is dropped before the failures of later times.
 */
function byImportance(runs: readonly PastRun[], current: PastRun | undefined): PastRun[] {
  const latestTime = Math.max(...runs.map(({ time }) => time))
  const all = current === undefined ? runs : [current, ...runs]
  const rankOf = (run: PastRun): number => {
    const startedLater = all.slice(0, all.indexOf(run))
    if (startedLater.some(({ time }) => time === run.time)) return 3
    if (current?.requested && run.time === latestTime) return 0
    const precedesCatchUp = startedLater.some(({ time }) => time < run.time)
    return run.outcome !== 'ok' && precedesCatchUp ? 1 : 2
  }
  return [...runs].sort((a, b) => rankOf(a) - rankOf(b))
}

export const toRunStatus = (run: PastRun): RunStatus & { readonly isRetry: boolean } => ({
  scheduledMs: run.time,
  startMs: timestampOrUndefined(run.startedAt) ?? run.time,
  durationMs: timestampOrUndefined(run.durationMs),
  holder: String(run.holder),
  outcome: run.outcome === undefined ? 'running' : (String(run.outcome) as RunStatus['outcome']),
  error: stringOrUndefined(run.error),
  isRequested: run.requested === true,
  isRetry: run.retry === true,
  isShutdown: isShutdown(run),
  attempt: Number.isSafeInteger(run.attempt) ? run.attempt : undefined,
})

/** The time of the latest run that ended without success, and that no later run has completed or is repeating. */
export function findRetryableTime(runs: readonly RunStatus[]): number | undefined {
  const newestFor = (time: number) => runs.find(({ scheduledMs }) => scheduledMs === time)?.outcome
  const run = runs.find(({ outcome, scheduledMs }) => outcome !== 'running' && newestFor(scheduledMs) !== 'ok')
  return run && newestFor(run.scheduledMs) !== 'running' ? run.scheduledMs : undefined
}

export const buildManualRunStatus = (
  { requestedAt, retriedAt, repeatedAt }: ControlRecord,
  runs: readonly RunStatus[],
) => ({
  requestedMs: retriedAt ?? repeatedAt ?? requestedAt,
  retryMs: retriedAt === undefined ? undefined : requestedAt,
  retryableMs: findRetryableTime(runs),
})
