// The public types of `leases.schedule`.
import type { Lease } from '../../client/lease.js'
import type { LeaseOptions } from '../../client/options.js'

/** Options of `schedule`. */
export interface ScheduleOptions extends LeaseOptions {
  /**
   * How late a run may start. With 0, a run is skipped if no process was up at its time. A process that was up always
   * has at least 5 seconds, and `restartInterrupted` has at least a day. Default 3,600,000 (an hour).
   */
  maxLateMs?: number | undefined
  /**
   * Whether a run starts again if its process died, or if its signal aborted before it returned. It is given up after
   * three starts, not counting those that `stop` or `close` ended. Default false.
   */
  restartInterrupted?: boolean | undefined
  /** Whether `stop` and `close` abort a run's signal only after nine tenths of `drainMs`. Default false. */
  finishOnShutdown?: boolean | undefined
}

/** The lease of a scheduled run. */
export interface ScheduledRun extends Lease {
  /** The time for which this run was scheduled. A restarted run has the same time. */
  readonly scheduledFor: Date
}

/** The argument of a scheduled function. It is separate so that a test double of `ScheduledRun` can omit its method. */
export interface CurrentRun extends ScheduledRun {
  /** Says that the run has done all its work. It then counts as finished, even if its signal has aborted. */
  markDone(): void
}
