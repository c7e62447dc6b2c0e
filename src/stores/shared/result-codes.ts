// Names the numeric result codes of the Redis scripts and SQL routines, and converts them to a `LeaseStore`'s outcomes.
import { StoreError } from '../../core/errors.js'
import type { Granted, Refused, ReleaseOutcome, RenewOutcome, StoreLostReason } from '../../protocol/contract.js'

/**
 * Processes of other versions share the scripts and routines, so no number may change. A refused acquire and a lost
 * lease use the same numbers for different reasons.
 */
export const RESULT_CODE = {
  /** The lease was granted, renewed, released, withdrawn or revoked, as requested. */
  ok: 1,
  refused: { held: -1, reserved: -2, ended: -3, revoked: -4 },
  lost: { expired: 0, taken: -1, revoked: -2, released: -3 },
  /** A revocation found no holder. */
  notHeld: 0,
  /** SQL only: another transaction has locked the row of the key, and nothing was changed. */
  locked: -7,
  /** The next fencing token would exceed 2^53 - 1. */
  noTokenLeft: -8,
  /** Redis only: the key has a value that Holdfast did not write. */
  foreign: -9,
  /** An acquire can name an earlier lease that it `replaces`. This code says whether that lease held the key. */
  replaced: { yes: 1, no: 0, notRequested: -1 },
} as const

const namesByCode = <Name extends string>(codes: Readonly<Record<Name, number>>): ReadonlyMap<number, Name> =>
  new Map((Object.keys(codes) as Name[]).map((name) => [codes[name], name]))

const REFUSAL_BY_CODE: ReadonlyMap<number, Refused['because']> = namesByCode(RESULT_CODE.refused)
const LOST_REASON_BY_CODE: ReadonlyMap<number, StoreLostReason> = namesByCode(RESULT_CODE.lost)

export interface AcquireReplyFields {
  /** `ok`, `noTokenLeft`, or one of `refused` in `RESULT_CODE`. */
  readonly code: number
  readonly token: number
  /** For a refusal: the name of the holder, or of the waiter for which the key is reserved. */
  readonly holder: string
  /** For a refusal: the time until that lease or reservation ends. */
  readonly remainingMs: number
  readonly replaced: number
}

export function toAcquireOutcome(reply: AcquireReplyFields, key: string, ttlMs: number): Granted | Refused {
  const { code, holder, remainingMs } = reply
  if (code === RESULT_CODE.noTokenLeft) {
    throw new StoreError(`the next token of "${key}" would exceed 2^53 - 1: use a different key`, {
      outcome: 'none',
    })
  }

  const token = checkSafeToken(reply.token, key)
  const replacedField =
    reply.replaced === RESULT_CODE.replaced.notRequested
      ? {}
      : { replaced: reply.replaced === RESULT_CODE.replaced.yes }
  if (code === RESULT_CODE.ok) return { is: 'granted', token, ttlMs, ...replacedField }
  return { is: 'held', because: REFUSAL_BY_CODE.get(code) ?? 'held', holder, token, remainingMs, ...replacedField }
}

export const toRenewOutcome = (code: number, ttlMs: number): RenewOutcome =>
  code === RESULT_CODE.ok
    ? { is: 'renewed', ttlMs }
    : { is: 'lost', reason: LOST_REASON_BY_CODE.get(code) ?? 'expired' }

export const toReleaseOutcome = (code: number): ReleaseOutcome =>
  code === RESULT_CODE.ok ? { is: 'released' } : { is: 'lost', reason: LOST_REASON_BY_CODE.get(code) ?? 'expired' }

/** Throws for a token that a JavaScript number would round. */
export function checkSafeToken(token: unknown, key: string): number {
  if (Number.isSafeInteger(token)) return token as number
  throw new StoreError(
    `the row of "${key}" has a token above 2^53 - 1, which Holdfast did not write: correct or delete the row`,
    {
      outcome: 'none',
    },
  )
}
