// The stored progress of a job, kept under the key `<name>#last`, and the pure functions that decide the next step.
import type { RunOutcome } from '../../client/inspect.js'
import type { Json } from '../../protocol/contract.js'
import { latestTime, type NextTime } from './times.js'

export const PROGRESS_SUFFIX = '#last'

/** A run: its scheduled time, and how many of its starts count towards `STARTS_MAX`. */
export type Run = { readonly time: number; readonly starts: number }

/**
 * The latest start of the job. `outcome` is missing if the run is still going, or if its process died during the run.
 */
export type RunRecord = {
  readonly time: number
  readonly startedAt: number
  readonly holder: string
  readonly token: number
  readonly durationMs?: number
  readonly outcome?: RunOutcome
}

/**
 * The stored format. Times are milliseconds since 1970. Earlier versions of Holdfast drop `next` and `run` when they
 * write.
 */
export type Progress = {
  /** Every scheduled time up to this one was started or skipped. */
  readonly last: number
  /** With `restartInterrupted`: the run that was started and has not ended. */
  readonly unfinished?: Run
  /**
   * The first scheduled time after `last`, as computed by the process that wrote this record. The schedule may be
   * changed later, and the new schedule may have times between `last` and `next`. Those that passed before the change
   * do not count as missed runs.
   */
  readonly next?: number
  readonly run?: RunRecord
}

export interface Rules {
  readonly next: NextTime
  readonly maxLateMs: number
  readonly restartInterrupted: boolean
  /** When this process called `schedule`. */
  readonly upSinceMs: number
}

export type Decision =
  | { readonly is: 'wait' }
  | { readonly is: 'too-late'; readonly time: number }
  | { readonly is: 'record-crash'; readonly run: RunRecord }
  | { readonly is: 'give-up'; readonly run: Run }
  | { readonly is: 'start' | 'restart'; readonly run: Run }

export const STARTS_MAX = 3
/** If a process was up at the scheduled time, it may start the run this late, even if `maxLateMs` is smaller. */
export const ON_TIME_MS = 5_000
/**
 * An interrupted run is restarted only if it is recent. After a crash, its age is counted from its start, because the
 * time of the crash is unknown. A long run could then exceed `maxLateMs` before it even crashed. So the age limit for a
 * restart is at least this value.
 */
const RESTART_LATE_MS_MIN = 86_400_000
/**
 * A process with a wrong clock can record a run far in the future, which could stop the job for years. So the stored
 * progress is ignored if `last` is more than this far ahead.
 */
export const AHEAD_MS_MAX = 3_600_000

/** Returns undefined unless `value` is the progress of a job. */
export function parseProgress(value: Json): Progress | undefined {
  const { last, unfinished, next, run } = Object(value) as Partial<Progress>
  if (typeof last !== 'number') return undefined
  return {
    last,
    ...(typeof unfinished?.time === 'number' && { unfinished }),
    ...(typeof next === 'number' && { next }),
    ...(typeof run?.time === 'number' && { run }),
  }
}

/**
 * Whether the stored `next` comes from a different schedule, that is, this process's schedule has no run at that time.
 */
export function isForeign({ last, next }: Progress, rules: Rules): boolean {
  return next !== undefined && rules.next(last) !== next && rules.next(next - 1) !== next
}

/**
 * Returns the time after which runs can be due. Normally that is `last`. After a change of the schedule it can be
 * later. For example, if a daily job becomes hourly at noon, the hours of that morning are not missed runs.
 */
export function dueAfter(progress: Progress, rules: Rules): number {
  const { last, next } = progress
  if (next === undefined || rules.next(last) === next) return last
  return Math.max(last, isForeign(progress, rules) ? rules.upSinceMs : Math.min(next - 1, rules.upSinceMs))
}

/** Sets `next` to the first time of this process's schedule after `afterMs`, or removes it if there is none. */
export function withNext({ next: _, ...progress }: Progress, afterMs: number, rules: Rules): Progress {
  const next = rules.next(afterMs)
  return next === Number.POSITIVE_INFINITY ? progress : { ...progress, next }
}

/**
 * Decides the next step. A run without a recorded end is treated as crashed. That is certain only if the caller holds
 * the job's lease; otherwise the run may still be going.
 */
export function decide(progress: Progress, nowMs: number, rules: Rules): Decision {
  const { unfinished, run } = progress
  if (run !== undefined && run.outcome === undefined) return { is: 'record-crash', run }
  if (rules.restartInterrupted && unfinished !== undefined) {
    const lastSeenMs = run === undefined ? unfinished.time : run.startedAt + (run.durationMs ?? 0)
    const isTooOld = nowMs - lastSeenMs > Math.max(rules.maxLateMs, RESTART_LATE_MS_MIN)
    if (isTooOld || unfinished.starts >= STARTS_MAX) return { is: 'give-up', run: unfinished }
    return { is: 'restart', run: { time: unfinished.time, starts: unfinished.starts + 1 } }
  }
  const time = latestTime(rules.next, dueAfter(progress, rules), nowMs)
  if (time === undefined) return { is: 'wait' }
  const allowedMs = time >= rules.upSinceMs ? Math.max(rules.maxLateMs, ON_TIME_MS) : rules.maxLateMs
  return nowMs - time > allowedMs ? { is: 'too-late', time } : { is: 'start', run: { time, starts: 1 } }
}
