// Decodes the answers of the lease store's PL/pgSQL functions. The answers are JSON text, which carries tokens without
// rounding.

import type { Granted, Json, LeaseRecord, Refused, ReleaseOutcome, RenewOutcome } from '../../../protocol/contract.js'
import {
  type AcquireReplyFields,
  checkSafeToken,
  RESULT_CODE,
  toAcquireOutcome,
  toReleaseOutcome,
  toRenewOutcome,
} from '../../shared/result-codes.js'
import type { RowValues } from '../../shared/sql/driver.js'
import { type HolderRow, withHolders } from '../../shared/sql/shared-holders.js'

/** The answers of `acquire_one` (sql/acquire-one.ts). */
type AcquireFields =
  | GrantFields
  | RefusalFields
  | readonly [code: typeof RESULT_CODE.locked | typeof RESULT_CODE.noTokenLeft]
type GrantFields = readonly [code: typeof RESULT_CODE.ok, token: number, replaced: number]
type RefusalFields = readonly [code: number, holder: string, token: number, remainingMs: number, replaced: number]

/** The answer of `record` (sql/record.ts). */
type RecordFields = readonly [
  key: string,
  isHeld: boolean,
  holder: string,
  claim: string,
  token: number,
  ttlMs: number,
  remainingMs: number,
  heldMs: number,
  changes: number,
  revoked: boolean,
  meta: string | null,
  waiters: readonly WaiterFields[] | null,
  holders: readonly HolderFields[] | null,
]
type WaiterFields = readonly [holder: string, waitedMs: number]
type HolderFields = readonly [
  holder: string,
  claim: string,
  token: number,
  limit: number,
  heldMs: number,
  remainingMs: number,
  meta: string | null,
  revoked: boolean,
]

/** The answer to one request of a batch. A number is the token of an acquire, or the code of a renewal or release. */
export type LeaseReply = number | AcquireFields

/**
 * Merges the columns `plain` and `rest` (sql/batch.ts) into one reply for each request. Returns null if the session was
 * not READ COMMITTED, and nothing was done.
 */
export function parseBatchReplies([plainText, restText]: RowValues = []): LeaseReply[] | null {
  if (typeof plainText !== 'string') return null
  const plain = JSON.parse(plainText) as (number | null)[]
  if (typeof restText !== 'string') return plain as LeaseReply[]
  const rest = JSON.parse(restText) as Record<string, AcquireFields | null>
  return plain.map((answer, index) => answer ?? rest[index] ?? [RESULT_CODE.locked])
}

export function isRowLocked(reply: LeaseReply): boolean {
  if (typeof reply === 'number') return reply === RESULT_CODE.locked
  const [code] = reply
  return code === RESULT_CODE.locked
}

export function parseAcquireReply(reply: LeaseReply, key: string, ttlMs: number): Granted | Refused {
  if (typeof reply === 'number') return { is: 'granted', token: checkSafeToken(reply, key), ttlMs }
  return toAcquireOutcome(acquireAnswer(reply), key, ttlMs)
}

const isGrant = (fields: AcquireFields): fields is GrantFields => fields[0] === RESULT_CODE.ok

function acquireAnswer(fields: AcquireFields): AcquireReplyFields {
  if (isGrant(fields)) {
    const [code, token, replaced] = fields
    return { code, token, replaced, holder: '', remainingMs: 0 }
  }
  const [code, holder = '', token = 0, remainingMs = 0, replaced = RESULT_CODE.replaced.notRequested] = fields
  return { code, token, replaced, holder, remainingMs }
}

export const parseRenewReply = (reply: LeaseReply, ttlMs: number): RenewOutcome => toRenewOutcome(Number(reply), ttlMs)

export const parseReleaseReply = (reply: LeaseReply): ReleaseOutcome => toReleaseOutcome(Number(reply))

/** Returns null for a key that was never granted and has no waiters. */
export function parseLeaseRecord(text: unknown): LeaseRecord | null {
  if (typeof text !== 'string' || text === 'null') return null
  const [key, isHeld, holder, claim, token, ttlMs, remainingMs, heldMs, changes, revoked, meta, waiters, holders] =
    JSON.parse(text) as RecordFields
  const queue = (waiters ?? []).map(([name, waitedMs]) => ({ holder: name, waitedMs }))
  if (changes === 0 && queue.length === 0) return null
  const record: LeaseRecord = {
    key,
    state: isHeld ? 'held' : 'free',
    holder,
    claim,
    token: checkSafeToken(token, key),
    ttlMs,
    remainingMs,
    heldMs,
    changes,
    revoked: isHeld && revoked,
    meta: readMeta(meta),
    waiters: queue,
  }
  return withHolders(record, (holders ?? []).map(readHolder))
}

function readHolder([holder, claim, token, limit, heldMs, remainingMs, meta, revoked]: HolderFields): HolderRow {
  return { holder, claim, token, limit, heldMs, remainingMs, meta: readMeta(meta), revoked }
}

const readMeta = (text: string | null): Json => (text === null ? null : JSON.parse(text))
