// Decodes the results of the procedures. Numbers come back as text, so that no token is rounded. The column `answers`
// is a string with these entries:
//
//   acquire           ordinal,code,token,remainingUs,replaced,holder,wake;
//   renew             ordinal,code;
//   release           ordinal,code,wake;
//   withdraw, revoke  code,wake
//
// `ordinal` counts the requests of a batch from 1, and a request without an entry has succeeded. `holder` and `wake`
// are hex digits.
import { groupBy } from '../../../core/lists.js'
import type { Granted, Json, LeaseRecord, Refused } from '../../../protocol/contract.js'
import { checkSafeToken, RESULT_CODE, toAcquireOutcome } from '../../shared/result-codes.js'
import { type HolderRow, withHolders } from '../../shared/sql/shared-holders.js'
import { type Row, toText } from '../driver/client.js'

/** The field `wake` if no waiter is to be woken. Only `acquire` leaves the field empty instead. */
export const NO_WAKE = '-'

/** The value of `Reply.wake` for a key that has become free and has no queue. */
export const ANY_WAITER = ''

/** The answer to one operation. `code`, `token` and `replaced` are as in answer-codes.ts. */
export interface LeaseReply {
  readonly code: number
  readonly token: number
  readonly remainingUs: number
  readonly replaced: number
  readonly holder: string
  /**
   * The claim of the waiter to wake. When a key with a queue becomes free, the store reserves the key for the first
   * waiter and names that waiter here. Without a queue, the value is ANY_WAITER. Undefined means no wake-up.
   */
  readonly wake: string | undefined
}

export const isRowLocked = (reply: LeaseReply): boolean => reply.code === RESULT_CODE.locked

const fromHex = (digits: string) => Buffer.from(digits, 'hex').toString('utf8')

const SUCCESS: LeaseReply = {
  code: RESULT_CODE.ok,
  token: 0,
  remainingUs: 0,
  replaced: RESULT_CODE.replaced.notRequested,
  holder: '',
  wake: undefined,
}

/** Reads the result of `acquire`. An operation without an entry in `answers` was granted, with the token `at_us`. */
export function parseAcquireBatch(row: Row | undefined, count: number): LeaseReply[] {
  const token = Number(toText(row?.at_us))
  const replies = Array.from({ length: count }, () => ({ ...SUCCESS, token }))
  for (const fields of answersOf(row)) {
    const [ordinal, code, ownToken, remainingUs, replaced, holderHex = '', wakeHex = ''] = fields
    replies[Number(ordinal) - 1] = {
      code: Number(code),
      token: Number(ownToken),
      remainingUs: Number(remainingUs),
      replaced: Number(replaced),
      holder: fromHex(holderHex),
      wake: wakeHex === '' ? undefined : fromHex(wakeHex),
    }
  }
  return replies
}

/**
 * Reads the result of `renew` or `release`. An operation without an entry in `answers` has succeeded, and its reply
 * gets the given `wake`.
 */
export function parseResultCodeBatch(row: Row | undefined, count: number, wake?: string): LeaseReply[] {
  const replies = Array.from({ length: count }, (): LeaseReply => ({ ...SUCCESS, wake }))
  for (const [ordinal, code, wakeHex] of answersOf(row)) replies[Number(ordinal) - 1] = codeReply(code, wakeHex)
  return replies
}

/** The answer of a procedure for one key. */
export function parseUnbatchedReply(row: Row | undefined): LeaseReply {
  const [code, wakeHex] = toText(row?.answers).split(',')
  return codeReply(code, wakeHex)
}

const codeReply = (code: string | undefined, wakeHex = NO_WAKE): LeaseReply => ({
  ...SUCCESS,
  code: Number(code),
  wake: wakeHex === NO_WAKE ? undefined : fromHex(wakeHex),
})

function answersOf(row: Row | undefined): string[][] {
  const text = toText(row?.answers)
  if (text === '') return []
  return text
    .slice(0, -1)
    .split(';')
    .map((answer) => answer.split(','))
}

export const parseAcquireReply = (reply: LeaseReply, key: string, ttlMs: number): Granted | Refused =>
  toAcquireOutcome({ ...reply, remainingMs: Math.ceil(reply.remainingUs / 1000) }, key, ttlMs)

/**
 * Builds one record from the rows of each key. There is a row for each waiter, and for each holder of a key that allows
 * several holders. The record is null for a key that was never granted and has no waiters.
 */
export function parseLeaseRecords(rows: readonly Row[]): { key: string; record: LeaseRecord | null }[] {
  const byKey = groupBy(rows, (row) => toText(row.lease_key))
  return [...byKey].map(([key, rowsOfKey]) => ({ key, record: readRecord(key, rowsOfKey) }))
}

function readRecord(key: string, rows: readonly Row[]): LeaseRecord | null {
  const [row = {}] = rows
  const number = (column: string) => Number(toText(row[column]))
  const [atUs, expiresUs, changes] = [number('at_us'), number('expires_us'), number('changes')]
  const claim = toText(row.claim)
  const held = claim !== '' && atUs < expiresUs
  const waiters = rows
    .filter((waiter) => waiter.since_us !== null)
    .map((waiter) => ({
      holder: toText(waiter.waiter),
      waitedMs: Math.max(0, Math.floor((atUs - Number(toText(waiter.since_us))) / 1000)),
    }))
  if (changes === 0 && waiters.length === 0) return null
  const record: LeaseRecord = {
    key,
    state: held ? 'held' : 'free',
    holder: toText(row.holder),
    claim,
    token: checkSafeToken(number('token'), key),
    ttlMs: number('ttl_ms'),
    remainingMs: held ? Math.ceil((expiresUs - atUs) / 1000) : 0,
    heldMs: held ? Math.max(0, Math.floor((atUs - number('granted_us')) / 1000)) : 0,
    changes,
    revoked: held && number('revoked') === 1,
    meta: readMeta(row.meta),
    waiters,
  }
  return withHolders(record, rows.filter((holder) => toText(holder.s_token) !== '').map(readHolder))
}

/** The columns of a shared holder begin with `s_`. */
function readHolder(row: Row): HolderRow {
  const number = (column: string) => Number(toText(row[column]))
  return {
    holder: toText(row.s_holder),
    claim: toText(row.s_claim),
    token: number('s_token'),
    limit: number('s_limit'),
    heldMs: Math.max(0, Math.floor((number('at_us') - number('s_granted_us')) / 1000)),
    remainingMs: Math.ceil((number('s_expires_us') - number('at_us')) / 1000),
    meta: readMeta(row.s_meta),
    revoked: number('s_revoked') === 1,
  }
}

const readMeta = (cell: unknown) => JSON.parse(toText(cell) || 'null') as Json
