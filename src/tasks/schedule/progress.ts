// The stored progress of a job, in the register `<name>#last`, and the pure function that decides the next step.
import type { Json } from '../../protocol/contract.js'
import { latestTime, type NextTime } from './times.js'

/** A run: its scheduled time, and how often it has been started. */
export type Run = { readonly time: number; readonly starts: number }

/** The stored format. Times are milliseconds since 1970. */
export type Progress = {
  /** Every scheduled time up to this one was started or skipped. */
  readonly last: number
  /** With `restartInterrupted`: the run that was started and has not ended. */
  readonly unfinished?: Run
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
  | { readonly is: 'start'; readonly run: Run }

const STARTS_MAX = 3
/** A process that was up at the scheduled time has this long to start the run, however small `maxLateMs` is. */
const ON_TIME_MS = 5_000
/** Progress that is further in the future is ignored. Otherwise one fast clock could stop the job for years. */
export const AHEAD_MS_MAX = 3_600_000

/** Returns undefined if the register is missing or cannot be trusted. */
export function parseProgress(value: Json, nowMs: number): Progress | undefined {
  const { last, unfinished } = Object(value) as Partial<Progress>
  if (typeof last !== 'number' || last > nowMs + AHEAD_MS_MAX) return undefined
  return typeof unfinished?.time === 'number' ? { last, unfinished } : { last }
}

/** Treats an unfinished run as interrupted. That is only certain if the caller holds the job's lease. */
export function decide({ last, unfinished }: Progress, nowMs: number, rules: Rules): Decision {
  if (rules.restartInterrupted && unfinished !== undefined && unfinished.starts < STARTS_MAX) {
    return { is: 'start', run: { time: unfinished.time, starts: unfinished.starts + 1 } }
  }
  const time = latestTime(rules.next, last, nowMs)
  if (time === undefined) return { is: 'wait' }
  const allowedMs = time >= rules.upSinceMs ? Math.max(rules.maxLateMs, ON_TIME_MS) : rules.maxLateMs
  return nowMs - time > allowedMs ? { is: 'too-late', time } : { is: 'start', run: { time, starts: 1 } }
}
