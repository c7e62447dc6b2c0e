// `leases.schedule`: its options, their checks and their defaults.

import type { Lease } from '../../client/lease.js'
import type { LeaseOptions } from '../../client/options.js'
import { checkBoolean, checkDuration, checkFunction } from '../../core/checks.js'
import { checkOptions } from '../../core/options.js'
import { CasRegister } from '../cas-register.js'
import { BackgroundTask, TASK_OPTIONS, type Task, type TaskHost } from '../task.js'
import { type Job, Scheduler, timeOfDay } from './scheduler.js'
import { nextTimeOf, type Schedule } from './times.js'

/** Options of `schedule`. */
export interface ScheduleOptions extends LeaseOptions {
  /**
   * How late a run may start. With 0, a time at which no process was up is skipped. If a process was up, at least 5
   * seconds are allowed. Default 3,600,000 (an hour).
   */
  maxLateMs?: number | undefined
  /**
   * Whether a run starts again if its process died, or if its signal aborted before it returned. A run is started
   * three times at most. Default false.
   */
  restartInterrupted?: boolean | undefined
}

/** The lease that a scheduled function receives. */
export interface ScheduledRun extends Lease {
  /** The time for which this run was scheduled. A restarted run has the same time. */
  readonly scheduledFor: Date
}

export function schedule(
  host: TaskHost,
  name: string,
  when: Schedule,
  options: ScheduleOptions,
  work: (run: ScheduledRun) => unknown,
): Task {
  host.checkKey(name)
  const next = nextTimeOf(when)
  checkOptions(options, ['maxLateMs', 'restartInterrupted', ...TASK_OPTIONS])
  checkFunction('work', work)
  const { maxLateMs = 3_600_000, restartInterrupted = false, ...leaseOptions } = options
  const { callTimeoutMs, ttlMs } = host.settings(leaseOptions)
  const job: Job = {
    next,
    maxLateMs: checkDuration('maxLateMs', maxLateMs, { endless: true }),
    restartInterrupted: checkBoolean('restartInterrupted', restartInterrupted),
    upSinceMs: timeOfDay(host),
    leaseOptions,
    ttlMs,
    register: new CasRegister(host, `${name}#last`, callTimeoutMs),
    work: (lease, scheduledFor) => work(Object.assign(lease, { scheduledFor })),
  }
  next(job.upSinceMs) // A broken schedule, such as one with an unknown time zone, throws to the caller.
  return new BackgroundTask(host, name, (task) => new Scheduler(host, task, job).run())
}
