// Parses the replies of the lease store's PL/pgSQL functions. A reply is JSON text, which carries tokens without
// rounding. Its arrays are positional, so the tuple types here must match the order in the SQL.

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

/** The replies of `acquire_one` (sql/acquire-one.ts). `replaced` is one of the codes in `RESULT_CODE.replaced`. */
type AcquireFields =
  GrantFields | RefusalFields | readonly [code: typeof RESULT_CODE.locked | typeof RESULT_CODE.noTokenLeft]
type GrantFields = readonly [code: typeof RESULT_CODE.ok, token: number, replaced: number]
type RefusalFields = readonly [code: number, holder: string, token: number, remainingMs: number, replaced: number]

/** The reply of `record` (sql/record.ts). `changes` counts the grants of the key. */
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

/** The reply to one request of a batch. A number is the token of an acquire, or the code of a renewal or release. */
export type LeaseReply = number | AcquireFields

/**
 * Merges a batch's two result columns (sql/batch.ts) into one reply for each request. The first has the numeric
 * replies, such as `[17, null]`. The second fills its gaps by index, such as `{ "1": [code, holder, …] }`. Returns null
 * if the session was not READ COMMITTED, and nothing was done.
 */
export function parseBatchReplies([shortRepliesJson, longRepliesJson]: RowValues = []): LeaseReply[] | null {
  if (typeof shortRepliesJson !== 'string') return null
  const shortReplies = JSON.parse(shortRepliesJson) as (number | null)[]
  if (typeof longRepliesJson !== 'string') return shortReplies as LeaseReply[]

  const longReplies = JSON.parse(longRepliesJson) as Record<string, AcquireFields | null>
  return shortReplies.map((reply, index) => reply ?? longReplies[index] ?? [RESULT_CODE.locked])
}

export function isRowLocked(reply: LeaseReply): boolean {
  if (typeof reply === 'number') return reply === RESULT_CODE.locked
  const [code] = reply
  return code === RESULT_CODE.locked
}

export function parseAcquireReply(reply: LeaseReply, key: string, ttlMs: number): Granted | Refused {
  if (typeof reply === 'number') return { is: 'granted', token: checkSafeToken(reply, key), ttlMs }
  return toAcquireOutcome(toNamedFields(reply), key, ttlMs)
}

const isGrant = (fields: AcquireFields): fields is GrantFields => fields[0] === RESULT_CODE.ok

function toNamedFields(fields: AcquireFields): AcquireReplyFields {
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
    meta: parseMeta(meta),
    waiters: queue,
  }
  return withHolders(record, (holders ?? []).map(parseHolder))
}

function parseHolder([holder, claim, token, limit, heldMs, remainingMs, meta, revoked]: HolderFields): HolderRow {
  return { holder, claim, token, limit, heldMs, remainingMs, meta: parseMeta(meta), revoked }
}

const parseMeta = (text: string | null): Json => (text === null ? null : JSON.parse(text))
