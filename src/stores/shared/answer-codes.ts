// Converts the numeric codes of the Redis scripts and SQL procedures to outcomes.
import { StoreError } from '../../core/errors.js'
import type { Granted, Refused, ReleaseOutcome, RenewOutcome, StoreLostReason } from '../../protocol/contract.js'

/** Another transaction has locked the row of the key; nothing was changed. */
export const LOCKED = -7
const NO_TOKEN_LEFT = -8

const REFUSED: Record<number, Refused['because']> = { [-1]: 'held', [-2]: 'reserved', [-3]: 'ended', [-4]: 'revoked' }
const LOST: Record<number, StoreLostReason> = { 0: 'expired', [-1]: 'taken', [-2]: 'revoked', [-3]: 'released' }

export interface AcquireAnswer {
  /** 1: granted. */
  readonly code: number
  readonly token: number
  /**
   * For a refusal: the name of the holder, or of the waiter for which the key is reserved. `remainingMs` is the time
   * until that lease or reservation ends.
   */
  readonly holder: string
  readonly remainingMs: number
  /** 1 if the replaced claim held the key, 0 if it did not, and -1 if the request replaces no claim. */
  readonly replaced: number
}

export function acquireOutcome(answer: AcquireAnswer, key: string, ttlMs: number): Granted | Refused {
  const { code, holder, remainingMs } = answer
  if (code === NO_TOKEN_LEFT) {
    throw new StoreError(`the next token of "${key}" would exceed 2^53 - 1: use a different key`, {
      outcome: 'none',
    })
  }
  const token = exactToken(answer.token, key)
  const replaced = answer.replaced === -1 ? {} : { replaced: answer.replaced === 1 }
  if (code === 1) return { is: 'granted', token, ttlMs, ...replaced }
  return { is: 'held', because: REFUSED[code] ?? 'held', holder, token, remainingMs, ...replaced }
}

export const renewOutcome = (code: number, ttlMs: number): RenewOutcome =>
  code === 1 ? { is: 'renewed', ttlMs } : { is: 'lost', reason: LOST[code] ?? 'expired' }

export const releaseOutcome = (code: number): ReleaseOutcome =>
  code === 1 ? { is: 'released' } : { is: 'lost', reason: LOST[code] ?? 'expired' }

/** Refuses a token that a JavaScript number would round. */
export function exactToken(token: unknown, key: string): number {
  if (Number.isSafeInteger(token)) return token as number
  throw new StoreError(
    `the row of "${key}" has a token above 2^53 - 1, which Holdfast did not write: correct or delete the row`,
    {
      outcome: 'none',
    },
  )
}
