// The past runs of a job, which `<name>#last` keeps beside the latest run, as pure functions.
import type { RunFacts } from '../health/facts.js'
import { ENTRIES_MAX, fitted, HOLDER_BYTES_MAX, shortened, textOrNone, timeOrNone } from '../health/stored-text.js'
import type { Control } from './control.js'
import type { Description } from './description.js'
import type { Past, PastRun, Progress } from './progress.js'

/** The past, including the latest run. */
export function pastWith({ past = { runs: [], failures: 0 }, run }: Pick<Progress, 'past' | 'run'>): Past {
  if (run === undefined) return past
  const { token: _, kept: __, ...entry } = run
  const runs = [{ ...entry, holder: shortened(String(run.holder), HOLDER_BYTES_MAX) }, ...past.runs]
  if (run.outcome === 'ok') return { runs, okAt: run.startedAt + (run.durationMs ?? 0), failures: 0 }
  return { ...past, runs, failures: past.failures + Number(run.outcome !== undefined && !isShutdown(run)) }
}

const isShutdown = ({ outcome, shutdown }: PastRun): boolean => outcome === 'interrupted' && shutdown === true

/** The value to store: `progress` with this process's description, and with as many past runs as fit. */
export function encodeProgress(progress: Progress, description: Description): Progress {
  const { past, pattern: _, timezone: __, ...rest } = progress
  if (past === undefined) return { ...rest, ...description }
  return fitted(past.runs.slice(0, ENTRIES_MAX - 1), (runs) => ({ ...rest, ...description, past: { ...past, runs } }))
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
})

/** The time of the latest run that ended without success, and that no later run has completed or is repeating. */
export function retryableOf(runs: readonly RunFacts[]): number | undefined {
  const newestFor = (time: number) => runs.find(({ scheduledMs }) => scheduledMs === time)?.outcome
  const run = runs.find(({ outcome, scheduledMs }) => outcome !== 'running' && newestFor(scheduledMs) !== 'ok')
  return run && newestFor(run.scheduledMs) !== 'running' ? run.scheduledMs : undefined
}

export const requestFactsOf = ({ requestedAt, retriedAt }: Control, runs: readonly RunFacts[]) => ({
  requestedMs: retriedAt ?? requestedAt,
  retryMs: retriedAt === undefined ? undefined : requestedAt,
  retryableMs: retryableOf(runs),
})
