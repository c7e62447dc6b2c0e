// The stored state of one key, and the rules for its next fencing token.
import { StoreError } from '../core/errors.js'
import type { Json } from './contract.js'

/** The immutable state of one key. Times are ms on the store's clock. */
export interface KeyState {
  /** The highest token granted so far; 0 before the first grant. */
  readonly token: number
  /** The claim of the exclusive holder. It stays after the lease has expired, and is empty after a release. */
  readonly claim: string
  readonly holder: string
  readonly ttlMs: number
  readonly grantedMs: number
  readonly expiresMs: number
  readonly revoked: boolean
  readonly changes: number
  readonly meta: Json | null
  /** The claim that released the key last. If an acquire of this claim arrives late, it is refused. */
  readonly lastEnded: string
  /** Withdrawn claims. Each is refused until its `untilMs`. */
  readonly ended: readonly Ended[]
  /** The waiting clients, in the order of their arrival. */
  readonly queue: readonly Waiter[]
  /** Until when the free key is reserved for the first waiter; 0 without a reservation. */
  readonly reservedUntilMs: number
  /** The holders with a limit above 1, oldest first. While there are any, `claim` is empty. */
  readonly shared: readonly SharedHolder[]
}

/** A holder with a limit above 1. An expired holder counts as absent, so a store may delete it at any time. */
export type SharedHolder = Pick<
  KeyState,
  'claim' | 'holder' | 'token' | 'grantedMs' | 'expiresMs' | 'revoked' | 'meta'
> & {
  readonly limit: number
}

export interface Ended {
  readonly claim: string
  readonly untilMs: number
  readonly revoked: boolean
}

export interface Waiter {
  readonly claim: string
  readonly holder: string
  /** The `limit` of the waiter's last request; absent if that is 1. */
  readonly limit?: number
  readonly sinceMs: number
  readonly pollMs: number
  /** The waiter loses its place at this time, two poll intervals after its last request. */
  readonly freshUntilMs: number
}

/** The parts of the protocol that differ between stores. */
export interface Rules {
  /**
   * Returns the token for a new grant. It must be above `previous`, and at least `floor`, which is the request's
   * `tokenFloor` or 0.
   */
  nextToken(previous: number, floor: number, nowMs: number): number
  /** A withdrawn claim is remembered for this time, or for two ttls of the key if that is longer. */
  readonly endedRetentionMs: number
  /** Whether the token after each grant is reserved for a local handover. */
  readonly localHandover?: boolean
}

/** The result of one operation. If nothing changed, `state` is the same object as before. */
export interface Step<Answer> {
  readonly state: KeyState
  readonly answer: Answer
  /** The claims to wake. The empty string wakes every watcher of the key. */
  readonly wake?: readonly string[]
}

/** The minimum time for which a withdrawn claim is remembered. */
export const ENDED_RETENTION_MS = 60_000

/**
 * The state of a key without a record. `token` is the highest token that the key may have had before its record was
 * deleted.
 */
export const unknownKey = (token = 0): KeyState => ({
  token,
  claim: '',
  holder: '',
  ttlMs: 0,
  grantedMs: 0,
  expiresMs: 0,
  revoked: false,
  changes: 0,
  meta: null,
  lastEnded: '',
  ended: [],
  queue: [],
  reservedUntilMs: 0,
  shared: [],
})

/** The token rule `counter`: the previous token plus one, and at least `floor`. */
export const counterToken = (previous: number, floor: number): number => Math.max(previous + 1, floor)

/**
 * The token rule `microseconds`: the clock's time, so that tokens keep rising if the record is lost. The token is
 * always above `previous`. If the request has a `floor`, it is used instead of the time, so that all nodes of a quorum
 * grant the same token.
 */
export const microsecondToken = (previous: number, floor: number, clockMicroseconds: number): number =>
  Math.max(previous + 1, floor > 0 ? floor : clockMicroseconds)

/** Whether the key has a holder at this time. */
export const isHeld = (state: KeyState, nowMs: number): boolean =>
  isHeldExclusively(state, nowMs) || state.shared.some((holder) => nowMs < holder.expiresMs)

export const isHeldExclusively = (state: KeyState, nowMs: number): boolean =>
  state.claim !== '' && nowMs < state.expiresMs

/** The shared holders that have not expired. */
export const sharedHolders = (state: KeyState, nowMs: number): readonly SharedHolder[] =>
  state.shared.length === 0 ? state.shared : state.shared.filter((holder) => holder.expiresMs > nowMs)

/**
 * Returns the next fencing token. With `localHandover` it skips one value, because the previous holder's process may
 * have used that value in a handover that never reached the store. Requests with a `floor` skip nothing: they come from
 * a quorum, which has no local handovers.
 */
export function nextToken(previous: number, floor: number, nowMs: number, rules: Rules): number {
  const left = rules.localHandover === true && previous > 0 && floor === 0 ? 1 : 0
  return rules.nextToken(previous + left, floor, nowMs)
}

/** Refuses a token that is not a safe integer, since rounding could give two holders the same token. */
export function checkToken(token: number): number {
  if (Number.isSafeInteger(token)) return token
  throw new StoreError(`the next token would be ${token}, beyond 2^53 - 1: this key can be granted no more`, {
    outcome: 'none',
  })
}
