// The public types of `leases.schedule`.
import type { Lease } from '../../client/lease.js'
import type { LeaseOptions } from '../../client/options.js'
import type { RetryPolicy } from '../../client/retry.js'

/** Options of `schedule`. */
export interface ScheduleOptions extends LeaseOptions {
  // In two cases a run may start later than a small `maxLateMs` allows. See `ON_TIME_MS` in rules.ts, and
  // `RESTART_LATE_MS_MIN` in decide.ts.
  /**
   * How late a run may start. With 0, a run is skipped if all processes were down at its scheduled time. Default
   * 3,600,000 (an hour).
   */
  maxLateMs?: number | undefined
  /**
   * Starts a run that throws again, after this policy's delay and only before the next scheduled time. The work must be
   * safe to repeat, even with a fence. Default none.
   */
  retryFailed?: RetryPolicy | undefined
  /**
   * Restarts a run that crashed or was aborted, up to three starts. Starts interrupted by `stop` or `close` do not
   * count. The work must be safe to repeat, even with a fence. Default: true with `retryFailed`, otherwise false.
   */
  restartInterrupted?: boolean | undefined
  /** If true, `stop` and `close` give a run 90 % of `drainMs` to finish before they abort its signal. Default false. */
  finishOnShutdown?: boolean | undefined
}

/** The lease of a scheduled run. */
export interface ScheduledRun extends Lease {
  /** The time for which this run was scheduled. A restart or a further attempt has the same time. */
  readonly scheduledFor: Date
}

/**
 * The argument of a scheduled function. `markDone` is declared here and not in `ScheduledRun`, so that a test double of
 * `ScheduledRun` does not need that method.
 */
export interface CurrentRun extends ScheduledRun {
  /**
   * 1 at first, and one higher in each further attempt of `retryFailed`. A restart after a crash or a shutdown keeps the
   * number. It is always set, and optional only so that a test double can omit it.
   */
  readonly attempt?: number
  /**
   * Marks the run as finished, even if its signal has aborted. This is saved in the background. Once it is saved, a
   * crash cannot repeat the run.
   */
  markDone(): void
}
