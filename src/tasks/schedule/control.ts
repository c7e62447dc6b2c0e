// The control record of a job, kept under the key `<name>#ctrl`. It holds what an operator asks for: a pause, a run or a
// deletion. It is separate from the progress record, because a write to that one would keep a running job from
// recording its end, and because older versions overwrite it.
import { isPermanent } from '../../core/errors.js'
import type { Json } from '../../protocol/contract.js'
import { timestampOrUndefined } from '../health/stored-text.js'

/** No longer than `#last`, so that it fits every name of a schedule. */
export const CONTROL_SUFFIX = '#ctrl'
/** How often each process reads the record between scheduled times. */
export const CONTROL_POLL_MS = 25_000
/** A process that has the schedule answers `askedAt` within this time, unless its run is in progress. */
export const DELETION_GRACE_MS = CONTROL_POLL_MS + 5_000

/** The stored format. Times are milliseconds since 1970. */
export type ControlRecord = {
  readonly pausedAt?: number | undefined
  /** The end of the last pause. Scheduled times up to this one are not due. */
  readonly resumedAt?: number | undefined
  /**
   * An operator's request for a run. The value is that run's `scheduledFor`: the time of the request, or the past time
   * that it names. The process that starts the run removes the request.
   */
  readonly requestedAt?: number | undefined
  /** When the request was made, if it names a time that has not succeeded. Holdfast 0.4.0 erases this field, and still runs the right time. */
  readonly retriedAt?: number | undefined
  /** When the request was made, if it repeats a time that has succeeded. Holdfast 1.0.0 sees a plain request. */
  readonly repeatedAt?: number | undefined
  /**
   * `forget`, or a set that does not list the schedule, asks whether it is in use before deleting its records. A process
   * that has the schedule replaces this mark with `usedBy`.
   */
  readonly askedAt?: number | undefined
  readonly usedBy?: string | undefined
}

export function parseControl(value: Json): ControlRecord {
  const { pausedAt, resumedAt, requestedAt, retriedAt, repeatedAt, askedAt, usedBy } = Object(value) as ControlRecord
  return {
    pausedAt: timestampOrUndefined(pausedAt),
    resumedAt: timestampOrUndefined(resumedAt),
    requestedAt: timestampOrUndefined(requestedAt),
    retriedAt: timestampOrUndefined(retriedAt),
    repeatedAt: timestampOrUndefined(repeatedAt),
    askedAt: timestampOrUndefined(askedAt),
    usedBy: typeof usedBy === 'string' ? usedBy : undefined,
  }
}

/** Whether a pause has ended without a `resume`. */
export const wasPauseLost = (
  before: ControlRecord,
  { pausedAt, resumedAt = before.resumedAt }: ControlRecord,
): boolean => before.pausedAt !== undefined && pausedAt === undefined && resumedAt === before.resumedAt

/** The field `control` tells the record from an application's lock of the same key. */
export const encodeControl = (control: ControlRecord): Json => JSON.parse(JSON.stringify({ control: 1, ...control }))

/** Handles a failed read of the record. A login may be limited to the job's other keys, and the job must still run. */
export function rethrowUnlessDenied(error: unknown): undefined {
  if (!isPermanent(error)) throw error
}
