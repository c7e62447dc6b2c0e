// Asks the policy of `retryFailed` when a failed run is to start again.
import { callRetryPolicy } from '../../client/retry.js'
import type { TaskHost } from '../task.js'
import type { Job } from './job.js'
import type { RunStart } from './run-progress.js'

export interface PlannedAttempt {
  readonly atMs: number
  readonly delayMs: number
}

/** Returns undefined if the policy gives up, or if the attempt would not start before `nextMs`, the next scheduled time. */
export function planNextAttempt(
  { context }: TaskHost,
  { retryFailed, minHoldMs, scheduleClock: calendar, reporter: reports, entry }: Job,
  { run, startedAt }: RunStart,
  cause: unknown,
  nextMs = Number.POSITIVE_INFINITY,
): PlannedAttempt | undefined {
  if (retryFailed === undefined || entry?.isRemoved) return undefined
  const nowMs = calendar.now()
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
    // `minHoldMs` keeps the lease, so the attempt cannot start earlier.
    const atMs = Math.ceil(Math.max(nowMs + delayMs, startedAt + minHoldMs))
    return atMs < nextMs ? { atMs, delayMs: atMs - nowMs } : undefined
  } catch (error) {
    reports.reportRetryPolicyFailure(run.time, error)
    return undefined
  }
}
