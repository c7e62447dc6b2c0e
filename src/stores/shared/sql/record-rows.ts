// How Postgres and MySQL store an idempotency record in a row. Columns that end in `_us` are µs of the server's clock.
import { StoreError } from '../../../core/errors.js'
import type { Begun } from '../../../idempotency/contract.js'
import type { RecordState } from '../../../idempotency/protocol.js'

export const RECORD_COLUMNS =
  'state, fingerprint, claim, holder, token, attempt, after_unknown, term_us, keep_us, end_text'

/** The values of the column `state`. */
export const STATE_CODE = { free: 0, running: 1, done: 2, returned: 2, threw: 3 } as const
const STATES = ['free', 'running', 'done', 'done'] as const

/** The record of a key, and the server's time when it was read. */
export interface RecordRowSnapshot {
  readonly record: RecordState | undefined
  readonly nowMs: number
}

export const NO_RECORD: RecordRowSnapshot = { record: undefined, nowMs: 0 }

/**
 * Decodes a row that has the `COLUMNS` and one more column, `us`, with the server's time. The caller reads the token
 * from the row, checks it and passes it in.
 */
export function parseRecordRow(
  row: Readonly<Record<string, unknown>>,
  token: number,
  textOf: (cell: unknown) => string,
): RecordRowSnapshot {
  const state = Number(row.state)
  const msOf = (us: unknown): number => Number(textOf(us)) / 1000
  const record: RecordState = {
    state: STATES[state] ?? 'free',
    fingerprint: textOf(row.fingerprint),
    claim: textOf(row.claim),
    holder: textOf(row.holder),
    token,
    attempt: Number(row.attempt),
    afterUnknown: Number(row.after_unknown) === 1,
    runEndsMs: msOf(row.term_us),
    keepMs: msOf(row.keep_us),
    end: state < 2 ? null : { is: state === 3 ? 'threw' : 'returned', text: textOf(row.end_text) },
  }
  return { record, nowMs: msOf(row.us) }
}

/** Rounds the remaining time up to whole ms. */
export const roundUpRemainingMs = (begun: Begun): Begun =>
  begun.is === 'running' ? { ...begun, remainingMs: Math.ceil(begun.remainingMs) } : begun

/** The limit on attempts at one operation, while other clients keep changing the record. */
export const ATTEMPTS_MAX = 20

export const recordContentionError = (): StoreError =>
  new StoreError('other clients kept changing the record of this key: try again', { outcome: 'none' })
