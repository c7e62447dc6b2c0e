// The checks and defaults of the arguments that `schedule`, `scheduleEach` and `nextTimes` share.
import { TASK_OPTIONS } from '../../client/options.js'
import { checkBoolean, checkDuration } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { checkKey, keyBytesMaxOf } from '../../core/keys.js'
import type { TaskHost } from '../task.js'
import { isCron, sharedCron } from './cron.js'
import { descriptionOf } from './description.js'
import type { Job, Times } from './job.js'
import { PROGRESS_SUFFIX } from './progress.js'
import { nextTimeOf, type Schedule } from './times.js'
import type { ScheduleOptions } from './types.js'

export const SCHEDULE_OPTIONS = [
  'maxLateMs',
  'retryFailed',
  'restartInterrupted',
  'finishOnShutdown',
  ...TASK_OPTIONS,
] as const

export type Settings = Omit<Job, keyof Times | 'name' | 'calendar' | 'wakes' | 'reports' | 'entry' | 'work'>

export type Timing = Omit<Times, 'addedMs'>

/** The name must leave room for the suffixes of the schedule's records. */
export function checkName({ context: { prefix, store }, checkKey: checkWholeKey }: TaskHost, name: string): void {
  checkWholeKey(name)
  checkKey('key', prefix + name, keyBytesMaxOf(store) - PROGRESS_SUFFIX.length)
}

/** Rejects a time zone among the options, with `advice` on where it belongs. `checkOptions` would only list the options. */
export function rejectTimezoneOption(options: unknown, advice: string): void {
  for (const [name, value] of Object.entries(options ?? {})) {
    if (/^(timezone|tz)$/i.test(name)) throw new InvalidArgumentError(name, value, `is not an option here: ${advice}`)
  }
}

export function timingOf(when: Schedule): Timing {
  const next = isCron(when) ? sharedCron(when).next : nextTimeOf(when)
  return { next, description: descriptionOf(when) }
}

export function settingsOf(host: TaskHost, options: ScheduleOptions): Settings {
  const {
    maxLateMs = 3_600_000,
    retryFailed,
    // Work that may be retried is safe to repeat.
    restartInterrupted = retryFailed !== undefined,
    finishOnShutdown = false,
    ...leaseOptions
  } = options
  const { callTimeoutMs, lateMs, minHoldMs, ttlMs } = host.settings(leaseOptions)
  if (retryFailed !== undefined && typeof retryFailed !== 'function') {
    const rule = 'must be a retry policy, such as exponential({ minMs, maxMs, maxAttempts })'
    throw new InvalidArgumentError('retryFailed', retryFailed, rule)
  }
  return {
    maxLateMs: checkDuration('maxLateMs', maxLateMs, { endless: true }),
    retryFailed,
    restartInterrupted: checkBoolean('restartInterrupted', restartInterrupted),
    finishOnShutdown: checkBoolean('finishOnShutdown', finishOnShutdown),
    leaseOptions,
    callTimes: { callTimeoutMs, lateMs },
    ttlMs,
    minHoldMs,
  }
}
