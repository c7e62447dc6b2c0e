// Decodes the results of the lease store's stored procedures. Numbers come back as text, so that no fencing token is
// rounded. The column `answers` is a string with these entries:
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

/** In `answers`, the value of `wake` if no waiter is to be woken. Only `acquire` leaves the field empty instead. */
export const NO_WAKE = '-'

/** The value of `LeaseReply.wake` for a key that has become free and has no queue. */
export const ANY_WAITER = ''

/** The reply to one operation. shared/result-codes.ts defines `code`, `token` and `replaced`. */
export interface LeaseReply {
  readonly code: number
  readonly token: number
  readonly remainingUs: number
  readonly replaced: number
  readonly holder: string
  /**
   * The claim (request id) of the waiter to wake. When a key with a queue becomes free, the store reserves it for the
   * first waiter and names that waiter here. Without a queue, the value is ANY_WAITER. Undefined means no wake-up.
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

/** A request without an entry in `answers` was granted, and its token is the server's time, `at_us`. */
export function parseAcquireBatch(row: Row | undefined, batchSize: number): LeaseReply[] {
  const token = Number(toText(row?.at_us))
  const replies = Array.from({ length: batchSize }, () => ({ ...SUCCESS, token }))
  for (const fields of splitAnswers(row)) {
    const [ordinal, code, entryToken, remainingUs, replaced, holderHex = '', wakeHex = ''] = fields
    replies[Number(ordinal) - 1] = {
      code: Number(code),
      token: Number(entryToken),
      remainingUs: Number(remainingUs),
      replaced: Number(replaced),
      holder: fromHex(holderHex),
      wake: wakeHex === '' ? undefined : fromHex(wakeHex),
    }
  }
  return replies
}

/** For `renew` and `release`. */
export function parseResultCodeBatch(row: Row | undefined, batchSize: number, wake?: string): LeaseReply[] {
  const replies = Array.from({ length: batchSize }, (): LeaseReply => ({ ...SUCCESS, wake }))
  for (const [ordinal, code, wakeHex] of splitAnswers(row))
    replies[Number(ordinal) - 1] = parseCodeAndWake(code, wakeHex)
  return replies
}

export const NOT_HELD: LeaseReply = { ...SUCCESS, code: RESULT_CODE.notHeld }

/** For `withdraw` and `revoke`. */
export function parseUnbatchedReply(row: Row | undefined): LeaseReply {
  const [code, wakeHex] = toText(row?.answers).split(',')
  return parseCodeAndWake(code, wakeHex)
}

const parseCodeAndWake = (code: string | undefined, wakeHex = NO_WAKE): LeaseReply => ({
  ...SUCCESS,
  code: Number(code),
  wake: wakeHex === NO_WAKE ? undefined : fromHex(wakeHex),
})

function splitAnswers(row: Row | undefined): string[][] {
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
 * There is a row for each waiter, and for each holder of a key that allows several holders. The record is null for a
 * key that was never granted and has no waiters.
 */
export function parseLeaseRecords(rows: readonly Row[]): { key: string; record: LeaseRecord | null }[] {
  const rowsByKey = groupBy(rows, (row) => toText(row.lease_key))
  return [...rowsByKey].map(([key, rowsOfKey]) => ({ key, record: parseLeaseRecord(key, rowsOfKey) }))
}

function parseLeaseRecord(key: string, rows: readonly Row[]): LeaseRecord | null {
  const [row = {}] = rows
  const numberAt = (column: string) => Number(toText(row[column]))
  const [nowUs, expiresUs, changes] = [numberAt('at_us'), numberAt('expires_us'), numberAt('changes')]
  const claim = toText(row.claim)
  const isHeld = claim !== '' && nowUs < expiresUs

  const waiters = rows
    .filter((waiter) => waiter.since_us !== null)
    .map((waiter) => ({
      holder: toText(waiter.waiter),
      waitedMs: Math.max(0, Math.floor((nowUs - Number(toText(waiter.since_us))) / 1000)),
    }))
  if (changes === 0 && waiters.length === 0) return null

  const record: LeaseRecord = {
    key,
    state: isHeld ? 'held' : 'free',
    holder: toText(row.holder),
    claim,
    token: checkSafeToken(numberAt('token'), key),
    ttlMs: numberAt('ttl_ms'),
    remainingMs: isHeld ? Math.ceil((expiresUs - nowUs) / 1000) : 0,
    heldMs: isHeld ? Math.max(0, Math.floor((nowUs - numberAt('granted_us')) / 1000)) : 0,
    changes,
    revoked: isHeld && numberAt('revoked') === 1,
    meta: parseMeta(row.meta),
    waiters,
  }
  return withHolders(record, rows.filter((holder) => toText(holder.s_token) !== '').map(parseSharedHolder))
}

/** The columns that begin with `s_` describe one of several holders of a key. */
function parseSharedHolder(row: Row): HolderRow {
  const numberAt = (column: string) => Number(toText(row[column]))
  return {
    holder: toText(row.s_holder),
    claim: toText(row.s_claim),
    token: numberAt('s_token'),
    limit: numberAt('s_limit'),
    heldMs: Math.max(0, Math.floor((numberAt('at_us') - numberAt('s_granted_us')) / 1000)),
    remainingMs: Math.ceil((numberAt('s_expires_us') - numberAt('at_us')) / 1000),
    meta: parseMeta(row.s_meta),
    revoked: numberAt('s_revoked') === 1,
  }
}

const parseMeta = (cell: unknown) => JSON.parse(toText(cell) || 'null') as Json
