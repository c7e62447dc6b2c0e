// Reads the answers of the lease scripts (lua.ts). An answer is either a single number or a list. A single number is a
// token or a code. Some clients return numbers as text, and text as buffers.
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
import { acquireOutcome, releaseOutcome, renewOutcome } from '../../shared/answer-codes.js'

/** The key has a value that Holdfast did not write. The other codes are those of answer-codes.ts. */
const FOREIGN = -9

export function readAcquire(reply: unknown, key: string, ttlMs: number): Granted | Refused {
  if (!Array.isArray(reply)) return { is: 'granted', token: Number(reply), ttlMs }
  checkNotForeign(reply, key)
  const [code = 0, token = 0, replaced = -1, remainingMs = 0] = reply.slice(0, 4).map(Number)
  return acquireOutcome({ code, token, replaced, remainingMs, holder: String(reply[4] ?? '') }, key, ttlMs)
}

export function readRenew(reply: unknown, { key, ttlMs }: RenewRequest): RenewOutcome {
  const code = Number(reply)
  return code === FOREIGN ? { is: 'unknown', cause: foreign(key, 'something else') } : renewOutcome(code, ttlMs)
}

export function readRelease(reply: unknown, { key }: Grant): ReleaseOutcome {
  checkNotForeign(reply, key)
  return releaseOutcome(Number(reply))
}

/**
 * Reads the reply to a release that the client may have sent twice, because its connection broke. Suppose that the
 * first request released the lease, and another claim then acquired and released the key. The record remembers only the
 * claim that was released last, so the second request is told that the lease was lost. Such a reply proves nothing
 * about the first request, so this function throws with the outcome `unknown`.
 */
export function readSecondRelease(reply: unknown, grant: Grant): ReleaseOutcome {
  const outcome = readRelease(reply, grant)
  if (outcome.is === 'released' || outcome.reason === 'revoked') return outcome
  throw new StoreError(
    'the connection to Redis was lost during a release; whether the lease was released or had already been lost is unknown. It is no longer held, so no retry is needed',
    { outcome: 'unknown' },
  )
}

/** The record of a key; null when the script found none. */
export function readRecord(reply: unknown, key: string): LeaseRecord | null {
  if (!Array.isArray(reply)) return null
  checkNotForeign(reply, key)
  const [held, holder, claim, token, ttlMs, remainingMs, heldMs, changes, revoked, meta, waiters, holders] =
    reply as unknown[]
  return {
    key,
    state: Number(held) === 1 ? 'held' : 'free',
    holder: String(holder),
    claim: String(claim),
    token: Number(token),
    ttlMs: Number(ttlMs),
    remainingMs: Number(remainingMs),
    heldMs: Number(heldMs),
    changes: Number(changes),
    revoked: Number(revoked) === 1,
    meta: readMeta(meta),
    waiters: (waiters as Rows).map(([name, waitedMs]) => ({ holder: String(name), waitedMs: Number(waitedMs) })),
    ...((holders as Rows).length === 0 ? {} : { holders: (holders as Rows).map(readHolder) }),
  }
}

type Rows = readonly (readonly unknown[])[]

const readMeta = (meta: unknown): Json => (String(meta) === '' ? null : JSON.parse(String(meta)))

const readHolder = ([holder, claim, token, limit, heldMs, remainingMs, meta]: readonly unknown[]): HolderRecord => ({
  holder: String(holder),
  claim: String(claim),
  token: Number(token),
  limit: Number(limit),
  heldMs: Number(heldMs),
  remainingMs: Number(remainingMs),
  meta: readMeta(meta),
})

/** Whether the key has a value that Holdfast did not write. */
export const isForeign = (reply: unknown): boolean => Array.isArray(reply) && Number(reply[0]) === FOREIGN

export function checkNotForeign(reply: unknown, key: string): void {
  if (isForeign(reply)) throw foreign(key, (reply as unknown[])[1])
}

const foreign = (key: string, type: unknown) =>
  new StoreError(
    `"${key}" has a value in Redis that Holdfast did not write (a ${String(type)}): pass redisStore a different prefix, or delete the value`,
    { outcome: 'none', permanent: true },
  )
