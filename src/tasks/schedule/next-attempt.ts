// When a scheduled run throws, the job's `retryFailed` policy decides whether and when it is attempted again.
import { callRetryPolicy } from '../../client/retry.js'
import type { TaskHost } from '../task.js'
import type { Job } from './job.js'
import type { RunStart } from './run-progress.js'

export interface PlannedAttempt {
  readonly atMs: number
  readonly delayMs: number
}

export function planNextAttempt(
  { context }: TaskHost,
  { retryFailed, minHoldMs, scheduleClock, reporter, entry }: Job,
  { run, startedAt }: RunStart,
  cause: unknown,
  nextRunAtMs = Number.POSITIVE_INFINITY,
): PlannedAttempt | undefined {
  if (retryFailed === undefined || entry?.isRemoved) return undefined

  const nowMs = scheduleClock.now()
  try {
    const delayMs = callRetryPolicy('retryFailed', retryFailed, {
      attempt: run.attempt ?? 1,
      elapsedMs: nowMs - run.time,
      cause,
      random: context.random.unit(),
      holder: undefined,
      remainingMs: undefined,
      error: undefined,
    })
    if (delayMs === null) return undefined

    // The failed run's lease stays held for `minHoldMs`, so the attempt cannot start earlier.
    const atMs = Math.ceil(Math.max(nowMs + delayMs, startedAt + minHoldMs))
    return atMs < nextRunAtMs ? { atMs, delayMs: atMs - nowMs } : undefined
  } catch (error) {
    reporter.reportRetryPolicyFailure(run.time, error)
    return undefined
  }
}
