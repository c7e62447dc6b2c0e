// The stored progress of a job, kept under the key `<name>#last`, and the pure functions that decide the next step.
import type { RunOutcome } from '../../client/inspect.js'
import type { RetryPolicy } from '../../client/retry.js'
import type { Json } from '../../protocol/contract.js'
import { entriesWith, timeOrNone } from '../health/stored-text.js'
import type { Control } from './control.js'
import { latestTime, type NextTime } from './times.js'

export const PROGRESS_SUFFIX = '#last'

/** A run that is to start, or to restart. */
export type Run = {
  readonly time: number
  /** How often this attempt was started. A start that a shutdown interrupted is not counted. */
  readonly starts: number
  readonly requested?: true
  readonly retry?: true
  /** As in `RunRecord`. */
  readonly attempt?: number
}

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
  /** The class and the first line of the run's error, or why the run was interrupted. */
  readonly error?: string
  /** An operator asked for the run. `time` is then the time of the request, or the past time that it names. */
  readonly requested?: true
  readonly retry?: true
  /**
   * With `retryFailed`, the attempts for one time form a series, which counts as one failure. This is the number of the
   * attempt. It is missing until the series has had a failure, so it is 1 only in the restart of a first attempt.
   */
  readonly attempt?: number
  /** When the next attempt of the series is to start. */
  readonly nextAttemptAt?: number
  /** A shutdown interrupted the run. */
  readonly shutdown?: true
  /** The function has returned, and only `minHoldMs` keeps the lease. An outcome alone can come from `markDone`. */
  readonly kept?: true
}

export type PastRun = Omit<RunRecord, 'token' | 'kept' | 'nextAttemptAt'>

/**
 * The runs before `Progress.run`. The outcome of that run can still change, so it enters these fields only when the
 * next run starts.
 */
export type Past = {
  /** Newest first. */
  readonly runs: readonly PastRun[]
  /** When the last successful run ended. */
  readonly okAt?: number
  /** The failures since then, and those of later times that it has not made up for. */
  readonly failures: number
  /** The starts since then that a shutdown interrupted. A full `runs` keeps only one start of each time. */
  readonly shutdowns?: number
}

/**
 * The stored format. Times are milliseconds since 1970. Earlier versions of Holdfast drop the fields that they do not
 * know when they write.
 */
export type Progress = {
  /** Every scheduled time up to this one was started or skipped. */
  readonly last: number
  /** With `restartInterrupted`: the run that was started and has not ended. */
  readonly unfinished?: Run
  /**
   * The first scheduled time after `last`, as computed by the process that wrote this record. If another process
   * computes a different time, that process knows that the schedule has changed. See `dueAfter`.
   */
  readonly next?: number
  readonly run?: RunRecord
  readonly past?: Past
  /** How the schedule is written in the process that wrote this record. They are for display only. */
  readonly pattern?: string
  readonly timezone?: string
}

export interface Rules {
  readonly next: NextTime
  readonly maxLateMs: number
  readonly minHoldMs: number
  readonly restartInterrupted: boolean
  readonly retryFailed?: RetryPolicy | undefined
  /** When this process called `schedule`, or last changed the schedule's pattern. */
  readonly upSinceMs: number
  /** Set while this process waits for a permit to start a run. Scheduled times from this one on are never too late. */
  readonly waitingFromMs?: number | undefined
}

export type Decision =
  | { readonly is: 'wait' }
  | { readonly is: 'too-late'; readonly time: number }
  /** Like `too-late`, but the skip is recorded, because a requested run follows and makes up for it. */
  | { readonly is: 'skip'; readonly time: number }
  /** Another run does the work that the operator has asked for. */
  | { readonly is: 'drop-request'; readonly requestedAt: number }
  | { readonly is: 'record-crash'; readonly run: RunRecord }
  | { readonly is: 'give-up'; readonly run: Run }
  /** The next scheduled time has passed before the planned attempt could start. */
  | { readonly is: 'drop-attempt'; readonly run: RunRecord }
  /** `restart` also starts a further attempt. */
  | { readonly is: 'start' | 'restart'; readonly run: Run }

export const STARTS_MAX = 3
/** A process that was up at the scheduled time may start the run up to 5 s late, even if `maxLateMs` is smaller. */
export const ON_TIME_MS = 5_000
/** A run that is this late shows as "Run missed". */
const MISSED_MS = 60_000
/** A time that had to wait for another run may start this long after that run, even if `maxLateMs` is smaller. */
const AFTER_WAIT_MS = 30_000
/**
 * An interrupted run is restarted only if its age is at most `maxLateMs` or one day, whichever is longer. `maxLateMs`
 * alone would be too strict. The time of a crash is unknown, so the age of a crashed run is measured from its start. A
 * run that crashes after two hours of work is thus already two hours old.
 */
const RESTART_LATE_MS_MIN = 86_400_000
/**
 * A process with a wrong clock can record a run far in the future, which could stop the job for years. So the stored
 * progress is ignored if `last` is more than this far ahead.
 */
export const AHEAD_MS_MAX = 3_600_000

/** Returns undefined unless `value` is the progress of a job. */
export function parseProgress(value: Json): Progress | undefined {
  const { last, unfinished, next, run, past, pattern, timezone } = Object(value) as Partial<Progress>
  if (typeof last !== 'number') return undefined
  return {
    last,
    ...(typeof unfinished?.time === 'number' && { unfinished }),
    ...(typeof next === 'number' && { next }),
    ...(typeof run?.time === 'number' && { run }),
    ...(past !== undefined && { past: parsePast(past) }),
    ...(typeof pattern === 'string' && { pattern }),
    ...(typeof timezone === 'string' && { timezone }),
  }
}

function parsePast(value: unknown): Past {
  const { runs, okAt, failures, shutdowns } = Object(value) as Past
  return {
    runs: entriesWith<PastRun>(runs, 'time'),
    ...(typeof okAt === 'number' && { okAt }),
    failures: Number.isSafeInteger(failures) ? failures : 0,
    ...(typeof shutdowns === 'number' && { shutdowns }),
  }
}

/** True if the stored `next` is not a time of this process's schedule. A different schedule must have produced it. */
export function isForeign({ last, next }: Progress, rules: Rules): boolean {
  return next !== undefined && rules.next(last) !== next && rules.next(next - 1) !== next
}

/**
 * Only scheduled times after the returned time can be due. Normally this function returns `last`. If the schedule has
 * changed, the result can be later than `last`. For example, a daily job last ran at midnight and becomes hourly at
 * noon. The hours of that morning must not count as missed runs.
 */
export function dueAfter(progress: Progress, rules: Rules): number {
  const { last, next } = progress
  if (next === undefined || rules.next(last) === next) return last
  return Math.max(last, isForeign(progress, rules) ? rules.upSinceMs : Math.min(next - 1, rules.upSinceMs))
}

/** The rules for an entry of `scheduleEach` that was edited while a run was due: the `earlier` times until the edit. */
export function withEarlierTimes(rules: Rules, earlier: NextTime): Rules {
  const next = (afterMs: number): number => {
    const time = earlier(afterMs)
    return time <= rules.upSinceMs ? time : rules.next(Math.max(afterMs, rules.upSinceMs))
  }
  return { ...rules, next }
}

/** Sets `next` to the first time of this process's schedule after `afterMs`, or removes it if there is none. */
export function withNext({ next: _, ...progress }: Progress, afterMs: number, rules: Rules): Progress {
  const next = rules.next(afterMs)
  return next === Number.POSITIVE_INFINITY ? progress : { ...progress, next }
}

/** Skips the times that passed before the last pause ended. Returns `progress` itself if there are none. */
export function afterPause(progress: Progress, { resumedAt }: Control, nowMs: number, rules: Rules): Progress {
  if (resumedAt === undefined || resumedAt - nowMs > AHEAD_MS_MAX) return progress
  const last = Math.min(resumedAt, nowMs)
  return rules.next(dueAfter(progress, rules)) > last ? progress : withNext({ ...progress, last }, last, rules)
}

/** Whether `ended` may replace `stored`: both are about the same start, and no process has given that run up. */
export function mayRecordLate({ run }: Progress, ended: Progress): boolean {
  return run?.token === ended.run?.token && run?.startedAt === ended.run?.startedAt && run?.outcome !== 'given-up'
}

/** A scheduled time that arrives during a requested run or a further attempt waits. Any other run skips it. */
export const makesTimesWait = ({ requested, attempt = 1 }: Run | RunRecord): boolean =>
  requested === true || attempt > 1

/** When this process is to start the next attempt. Undefined if none is planned, or a pause holds it back. */
export function attemptDueAt({ run }: Progress, rules: Rules, { pausedAt }: Control): number | undefined {
  return rules.retryFailed === undefined || pausedAt !== undefined ? undefined : timeOrNone(run?.nextAttemptAt)
}

/**
 * Decides the next step. A run without a recorded end is treated as crashed. That is certain only if the caller holds
 * the job's lease; otherwise the run may still be going.
 */
export function decide(progress: Progress, nowMs: number, rules: Rules, control: Control = {}): Decision {
  const { unfinished, run } = progress
  const { pausedAt, requestedAt, retriedAt, repeatedAt } = control
  if (run !== undefined && run.outcome === undefined) return { is: 'record-crash', run }
  // A request for the time of the interrupted run takes the place of the restart.
  const isRestart = unfinished?.time === requestedAt
  if (rules.restartInterrupted && unfinished !== undefined && pausedAt === undefined && !isRestart) {
    const lastSeenMs = run?.time === unfinished.time ? run.startedAt + (run.durationMs ?? 0) : unfinished.time
    const isTooOld = nowMs - lastSeenMs > Math.max(rules.maxLateMs, RESTART_LATE_MS_MIN)
    if (isTooOld || unfinished.starts >= STARTS_MAX) return { is: 'give-up', run: unfinished }
    const series = rules.retryFailed !== undefined && unfinished.starts > 0 && { attempt: 1 }
    return { is: 'restart', run: { ...series, ...unfinished, starts: unfinished.starts + 1 } }
  }
  const scheduled: Decision = pausedAt === undefined ? decideByTime(progress, nowMs, rules) : { is: 'wait' }
  if (requestedAt === undefined)
    return (scheduled.is !== 'start' && decideAttempt(progress, nowMs, rules, control)) || scheduled
  if (scheduled.is === 'too-late') return { is: 'skip', time: scheduled.time }
  const isServed =
    retriedAt === undefined
      ? repeatedAt === undefined && scheduled.is === 'start' && isForMissedRun(requestedAt, progress, rules)
      : [run, ...(progress.past?.runs ?? [])].find((each) => each?.time === requestedAt)?.outcome === 'ok'
  if (isServed) return { is: 'drop-request', requestedAt }
  // A scheduled run goes first, but only one. Otherwise a job that is always due would never serve the request.
  const hasWaited = isRestart || (retriedAt ?? repeatedAt ?? requestedAt) < (run?.startedAt ?? 0)
  if (scheduled.is === 'start' && !hasWaited) return scheduled
  // A requested time that is still due starts as scheduled, or it would be due again afterwards.
  if (scheduled.is === 'start' && scheduled.run.time === requestedAt) return scheduled
  const retry = retriedAt !== undefined && { retry: true as const }
  return { is: 'start', run: { time: requestedAt, starts: 1, requested: true, ...retry } }
}

/** The step for a planned attempt. Undefined if there is none to take yet. */
function decideAttempt(progress: Progress, nowMs: number, rules: Rules, control: Control): Decision | undefined {
  const { run } = progress
  const dueMs = attemptDueAt(progress, rules, control)
  if (run === undefined || dueMs === undefined) return undefined
  // A time since the failure is either too late, or a pause has skipped it.
  const failedMs = run.startedAt + (run.durationMs ?? 0)
  if (rules.next(dueAfter(progress, rules)) <= nowMs || rules.next(failedMs) <= progress.last)
    return { is: 'drop-attempt', run }
  if (nowMs < dueMs) return undefined
  const { time, requested, retry, attempt = 1 } = run
  const kind = { ...(requested && { requested }), ...(retry && { retry }) }
  return { is: 'restart', run: { time, starts: 1, attempt: attempt + 1, ...kind } }
}

/** Whether a run was already missed at the time of a request, and both have waited for this process. */
function isForMissedRun(requestedAt: number, progress: Progress, rules: Rules): boolean {
  return requestedAt <= rules.upSinceMs && rules.next(dueAfter(progress, rules)) <= requestedAt - MISSED_MS
}

function decideByTime(progress: Progress, nowMs: number, rules: Rules): Decision {
  const time = latestTime(rules.next, dueAfter(progress, rules), nowMs)
  if (time === undefined) return { is: 'wait' }
  const allowedMs = time >= rules.upSinceMs ? Math.max(rules.maxLateMs, ON_TIME_MS) : rules.maxLateMs
  const start = { is: 'start', run: { time, starts: 1 } } as const
  if (nowMs - time <= allowedMs || time >= (rules.waitingFromMs ?? Number.POSITIVE_INFINITY)) return start
  const { run } = progress
  if (run === undefined || !makesTimesWait(run)) return { is: 'too-late', time }
  // A time that had to wait for another run is late only from the release of that run's lease.
  const freeMs = run.startedAt + Math.max(run.durationMs ?? 0, rules.minHoldMs)
  const hasWaited = time >= run.startedAt - allowedMs && time <= freeMs
  return hasWaited && nowMs - freeMs <= Math.max(allowedMs, AFTER_WAIT_MS) ? start : { is: 'too-late', time }
}
