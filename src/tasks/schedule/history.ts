// The past runs of a job, which `<name>#last` keeps beside the latest run, as pure functions.
import { unsuccessfulOf } from '../health/attempts.js'
import type { RunFacts } from '../health/facts.js'
import { ENTRIES_MAX, fitted, HOLDER_BYTES_MAX, shortened, textOrNone, timeOrNone } from '../health/stored-text.js'
import type { Control } from './control.js'
import type { Description } from './description.js'
import type { Past, PastRun, Progress } from './progress.js'

/** The past, including the latest run. */
export function pastWith({ past = { runs: [], failures: 0 }, run }: Pick<Progress, 'past' | 'run'>): Past {
  if (run === undefined) return past
  const { token: _, kept: __, nextAttemptAt: ___, ...entry } = run
  const runs = [{ ...entry, holder: shortened(String(run.holder), HOLDER_BYTES_MAX) }, ...past.runs]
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
  unsuccessfulOf(runs.map(runFactsOf)).filter(({ scheduledMs }) => scheduledMs > time).length

/** The value to store: `progress` with this process's description, and with as many past runs as fit. */
export function encodeProgress(progress: Progress, description: Description): Progress {
  const { past, pattern: _, timezone: __, ...rest } = progress
  if (past === undefined) return { ...rest, ...description }
  return fitted(byImportance(past.runs, progress.run).slice(0, ENTRIES_MAX - 1), (kept) => {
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

export const runFactsOf = (run: PastRun): RunFacts & { readonly isRetry: boolean } => ({
  scheduledMs: run.time,
  startMs: timeOrNone(run.startedAt) ?? run.time,
  durationMs: timeOrNone(run.durationMs),
  holder: String(run.holder),
  outcome: run.outcome === undefined ? 'running' : (String(run.outcome) as RunFacts['outcome']),
  error: textOrNone(run.error),
  isRequested: run.requested === true,
  isRetry: run.retry === true,
  isShutdown: isShutdown(run),
  attempt: Number.isSafeInteger(run.attempt) ? run.attempt : undefined,
})

/** The time of the latest run that ended without success, and that no later run has completed or is repeating. */
export function retryableOf(runs: readonly RunFacts[]): number | undefined {
  const newestFor = (time: number) => runs.find(({ scheduledMs }) => scheduledMs === time)?.outcome
  const run = runs.find(({ outcome, scheduledMs }) => outcome !== 'running' && newestFor(scheduledMs) !== 'ok')
  return run && newestFor(run.scheduledMs) !== 'running' ? run.scheduledMs : undefined
}

export const requestFactsOf = ({ requestedAt, retriedAt, repeatedAt }: Control, runs: readonly RunFacts[]) => ({
  requestedMs: retriedAt ?? repeatedAt ?? requestedAt,
  retryMs: retriedAt === undefined ? undefined : requestedAt,
  retryableMs: retryableOf(runs),
})
