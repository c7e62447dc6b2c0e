// The state that a store keeps for one lock key, on which protocol.ts operates, and the rules for the key's next
// fencing token. A `claim` is the unique id of one acquisition, whereas a `holder` is only a label for people.
import { StoreError } from '../core/errors.js'
import type { Json } from './contract.js'

/** The immutable state of one key. All times except `ttlMs` and `pollMs` are timestamps on the store's clock. */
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
  /** How often the key has been granted. */
  readonly changes: number
  readonly meta: Json | null
  /** The claim that was released most recently. A delayed acquire request with this claim is refused. */
  readonly lastEnded: string
  /** Tombstones of claims that were withdrawn (cancelled) or forcibly revoked. Each is refused until its `untilMs`. */
  readonly ended: readonly EndedClaim[]
  /** The waiting clients, in the order of their arrival. */
  readonly queue: readonly QueuedWaiter[]
  /** A free key can be reserved for the first waiter. This is the time when the reservation ends, or 0. */
  readonly reservedUntilMs: number
  /**
   * The holders that share the key, because they acquired it with a `limit` above 1. The oldest comes first. While the
   * key is shared, `claim` is empty.
   */
  readonly shared: readonly SharedHolder[]
}

/** One of the holders that share a key. An expired holder is ignored, so a store may delete it at any time. */
export type SharedHolder = Pick<
  KeyState,
  'claim' | 'holder' | 'token' | 'grantedMs' | 'expiresMs' | 'revoked' | 'meta'
> & {
  readonly limit: number
}

export interface EndedClaim {
  readonly claim: string
  readonly untilMs: number
  readonly revoked: boolean
}

export interface QueuedWaiter {
  readonly claim: string
  readonly holder: string
  /** The `limit` in the waiter's latest request. A limit of 1 is not stored. */
  readonly limit?: number
  readonly sinceMs: number
  readonly pollMs: number
  /** The waiter loses its place in the queue at this time: two poll intervals after its latest request. */
  readonly freshUntilMs: number
}

/** The parts of the protocol that differ between stores. */
export interface StoreRules {
  /**
   * Returns the token for a new grant. It must be above `previous`, and at least `floor`, which is the request's
   * `tokenFloor` or 0.
   */
  nextToken(previous: number, floor: number, nowMs: number): number
  /** A withdrawn claim is remembered for this many ms or for twice the key's ttl, whichever is longer. */
  readonly endedRetentionMs: number
  /**
   * Whether a process may pass its lease directly to its own next waiter. A grant of token N then also reserves N + 1
   * for that waiter.
   */
  readonly localHandover?: boolean
}

/** The result of one operation. If nothing changed, `state` is the same object as before. */
export interface KeyTransition<Answer> {
  readonly state: KeyState
  readonly answer: Answer
  /** The claims to wake. The empty string wakes every watcher of the key. */
  readonly wake?: readonly string[]
}

export const ENDED_RETENTION_MS = 60_000

/**
 * The state of a key without a record. `token` is the highest token that the key may have had before its record was
 * deleted.
 */
export const emptyKeyState = (token = 0): KeyState => ({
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

export const counterToken = (previous: number, floor: number): number => Math.max(previous + 1, floor)

/**
 * For stores whose tokens are timestamps, which keep rising even if the record is lost. The nodes of a quorum have
 * different clocks but must grant the same token. So a quorum proposes a token in `floor`, and each node uses that
 * instead of its clock.
 */
export const microsecondToken = (previous: number, floor: number, clockMicroseconds: number): number =>
  Math.max(previous + 1, floor > 0 ? floor : clockMicroseconds)

export const isHeld = (state: KeyState, nowMs: number): boolean =>
  isHeldExclusively(state, nowMs) || state.shared.some((holder) => nowMs < holder.expiresMs)

export const isHeldExclusively = (state: KeyState, nowMs: number): boolean =>
  state.claim !== '' && nowMs < state.expiresMs

export const liveSharedHolders = (state: KeyState, nowMs: number): readonly SharedHolder[] =>
  state.shared.length === 0 ? state.shared : state.shared.filter((holder) => holder.expiresMs > nowMs)

/**
 * In a local handover, the holder's process gives the token `previous + 1` to its next waiter, and the store may never
 * learn of that. So with `localHandover`, this function skips `previous + 1`. A request with a `floor` needs no skip,
 * because it comes from a quorum, and a quorum has no local handovers.
 */
export function nextToken(previous: number, floor: number, nowMs: number, rules: StoreRules): number {
  const reservedTokens = rules.localHandover === true && previous > 0 && floor === 0 ? 1 : 0
  return rules.nextToken(previous + reservedTokens, floor, nowMs)
}

/** Refuses a token that is not a safe integer, since rounding could give two holders the same token. */
export function checkToken(token: number): number {
  if (Number.isSafeInteger(token)) return token
  throw new StoreError(
    `the next token would be ${token}, beyond 2^53 - 1, so this key cannot be granted again; use another key`,
    {
      outcome: 'none',
    },
  )
}
