// Converts the replies of the lease scripts to outcomes. A reply is a token, a code, or a list with the fields of
// lua/replies.ts. Every field is converted, because some clients return numbers as strings, and strings as buffers.
// A "foreign value" is data that Holdfast did not write, found under the Redis key of a lease.
import { StoreError } from '../../../core/errors.js'
import type {
  Grant,
  Granted,
  HolderRecord,
  Json,
  LeaseRecord,
  Refused,
  ReleaseOutcome,
  RenewOutcome,
  RenewRequest,
} from '../../../protocol/contract.js'
import { RESULT_CODE, toAcquireOutcome, toReleaseOutcome, toRenewOutcome } from '../../shared/result-codes.js'
import { ACQUIRE_FIELDS, FOREIGN_FIELDS, HOLDER_FIELDS, RECORD_FIELDS, WAITER_FIELDS } from './lua/replies.js'

function nameFields<Field extends string>(fields: readonly Field[], list: unknown): Partial<Record<Field, unknown>> {
  const values: Partial<Record<Field, unknown>> = {}
  for (const [index, field] of fields.entries()) values[field] = (list as readonly unknown[])[index]
  return values
}

export function parseAcquireReply(reply: unknown, key: string, ttlMs: number): Granted | Refused {
  // For an uncontended grant, the reply is just the token.
  if (!Array.isArray(reply)) return { is: 'granted', token: Number(reply), ttlMs }
  checkNotForeignValue(reply, key)

  const fields = nameFields(ACQUIRE_FIELDS, reply)
  const parsedReply = {
    code: Number(fields.code ?? 0),
    token: Number(fields.token ?? 0),
    replaced: Number(fields.replaced ?? RESULT_CODE.replaced.notRequested),
    remainingMs: Number(fields.remainingMs ?? 0),
    holder: String(fields.holder ?? ''),
  }
  return toAcquireOutcome(parsedReply, key, ttlMs)
}

export function parseRenewReply(reply: unknown, { key, ttlMs }: RenewRequest): RenewOutcome {
  const code = Number(reply)
  return code === RESULT_CODE.foreign
    ? { is: 'unknown', cause: foreignValueError(key, 'something else') }
    : toRenewOutcome(code, ttlMs)
}

export function parseReleaseReply(reply: unknown, { key }: Grant): ReleaseOutcome {
  checkNotForeignValue(reply, key)
  return toReleaseOutcome(Number(reply))
}

/**
 * Reads the reply to a release that the client may have sent twice, because its connection broke. Suppose that the
 * first request released the lease, and another claim then acquired and released the key. The record remembers only the
 * claim that was released last, so the second request is told that the lease was lost. Such a reply proves nothing
 * about the first request, so this function throws with the outcome `unknown`.
 */
export function parseReleaseAfterDisconnect(reply: unknown, grant: Grant): ReleaseOutcome {
  const outcome = parseReleaseReply(reply, grant)
  if (outcome.is === 'released' || outcome.reason === 'revoked') return outcome
  throw new StoreError(
    'the connection to Redis was lost during a release; whether the lease was released or had already been lost is unknown. It is no longer held, so no retry is needed',
    { outcome: 'unknown' },
  )
}

export function parseLeaseRecord(reply: unknown, key: string): LeaseRecord | null {
  if (!Array.isArray(reply)) return null
  checkNotForeignValue(reply, key)

  const fields = nameFields(RECORD_FIELDS, reply)
  const holders = (fields.holders as readonly unknown[]).map(parseHolder)
  return {
    key,
    state: parseFlag(fields.held) ? 'held' : 'free',
    holder: String(fields.holder),
    claim: String(fields.claim),
    token: Number(fields.token),
    ttlMs: Number(fields.ttlMs),
    remainingMs: Number(fields.remainingMs),
    heldMs: Number(fields.heldMs),
    changes: Number(fields.changes),
    revoked: parseFlag(fields.revoked),
    meta: parseMeta(fields.meta),
    waiters: (fields.waiters as readonly unknown[]).map(parseWaiter),
    ...(holders.length === 0 ? {} : { holders }),
  }
}

const parseFlag = (flag: unknown): boolean => Number(flag) === 1

const parseMeta = (meta: unknown): Json => (String(meta) === '' ? null : JSON.parse(String(meta)))

function parseWaiter(reply: unknown): LeaseRecord['waiters'][number] {
  const fields = nameFields(WAITER_FIELDS, reply)
  return { holder: String(fields.holder), waitedMs: Number(fields.waitedMs) }
}

function parseHolder(reply: unknown): HolderRecord {
  const fields = nameFields(HOLDER_FIELDS, reply)
  return {
    holder: String(fields.holder),
    claim: String(fields.claim),
    token: Number(fields.token),
    limit: Number(fields.limit),
    heldMs: Number(fields.heldMs),
    remainingMs: Number(fields.remainingMs),
    meta: parseMeta(fields.meta),
  }
}

export function isForeignValueReply(reply: unknown): boolean {
  return Array.isArray(reply) && Number(nameFields(FOREIGN_FIELDS, reply).code) === RESULT_CODE.foreign
}

export function checkNotForeignValue(reply: unknown, key: string): void {
  if (isForeignValueReply(reply)) throw foreignValueError(key, nameFields(FOREIGN_FIELDS, reply).type)
}

const foreignValueError = (key: string, type: unknown) =>
  new StoreError(
    `"${key}" has a value in Redis that Holdfast did not write (a ${String(type)}): pass redisStore a different prefix, or delete the value`,
    { outcome: 'none', permanent: true },
  )
