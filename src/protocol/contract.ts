// The contract between the client and a store. A store handles each request in one atomic step. Waiting, retries,
// deadlines and renewal schedules belong to the client.
//
// A store has to keep these guarantees of docs/guarantees.md:
//   G1  By the store's clock, at most one claim holds a key, or as many as `limit` allows.
//   G2  Each new holder gets a higher token, also after release, expiry, revocation, pruning and restart.
//   G3  If the holder repeats its acquire, it gets the same token, and the lease is never shortened.
//   G4  An expired lease can be neither renewed nor released.
//   G6  A withdrawn claim is refused, even if its acquire arrives later.
//   G8  Wake-ups only shorten the wait. Waiting clients get the key without them too.
//   G11 Two different keys never share a lease, and a key is returned exactly as it was sent.
//   G13 Held, unreachable, unknown and lost are four different answers.

import type { CallOptions } from '../core/store-call.js'

export type { CallOptions }

/** The highest `limit`. Most stores read all holders of a key in each operation, so their number is bounded. */
export const LIMIT_MAX = 1_000

/** A value that JSON can carry. */
export type Json = null | boolean | number | string | readonly Json[] | { readonly [name: string]: Json }

/**
 * The proof of a lease, which a fence checks. It is plain data that can be sent to another process. `key` includes the
 * prefix.
 */
export interface Grant {
  readonly key: string
  /** The fencing token: a safe integer that is higher for each new holder of the key (G2). */
  readonly token: number
  /** Identifies this acquisition. Treat it as a secret: it is enough to renew or release the lease. */
  readonly claim: string
  /** A label for people. Never compared. */
  readonly holder: string
  /**
   * The request's `limit`, if above 1. Fences refuse such a grant, because they would admit only the newest of its
   * holders.
   */
  readonly limit?: number
}

/** A request to grant the key to a claim. */
export interface AcquireRequest {
  readonly key: string
  readonly claim: string
  readonly holder: string
  /** Whole ms, at least 1. */
  readonly ttlMs: number
  /**
   * How many claims may hold the key while this one does: 1 to 1,000. Default 1. The holders, the waiters ahead of this
   * claim and the claim itself are counted. The claim is granted if that number does not exceed the smallest of their
   * limits. Needs the capability `limit`, and cannot be combined with `tokenFloor` or a local handover.
   */
  readonly limit?: number
  /**
   * A claim to end: the caller's previous claim, or a claim that the caller has read with `inspect`. The store ends
   * that claim in the same atomic step, whether or not it grants the request.
   */
  readonly replaces?: string
  /**
   * The lowest token to grant. If the claim holds the key already, its token is raised to this value. Needs the
   * capability `tokenFloor`.
   */
  readonly tokenFloor?: number
  /**
   * Set by a quorum if its other nodes have already granted the token `tokenFloor` to this claim. No other claim can
   * then have had that token.
   */
  readonly restores?: boolean
  /** Shown by `inspect`. At most 4 KiB as JSON. */
  readonly meta?: Json
  /** See `RenewRequest.shares`. */
  readonly shares?: boolean
  /** If the request is refused, its claim joins the key's queue in the same step. Needs the capability `fair`. */
  readonly queue?: QueueRequest
}

/** A place in the key's queue. */
export interface QueueRequest {
  /**
   * The client repeats its request within this many ms. If twice that time passes without a request, the client loses
   * its place.
   */
  readonly pollMs: number
  /** @deprecated The client never sets it: a waiter that is woken sends another acquire. */
  readonly told?: boolean
}

/** The answer to an acquire that succeeded. */
export interface Granted {
  readonly is: 'granted'
  readonly token: number
  /** The ttl of the lease: as requested, or longer if the store counts in seconds. */
  readonly ttlMs: number
  /** With `replaces`: whether the replaced claim still held the key. */
  readonly replaced?: boolean
}

/** The answer to an acquire that was refused. */
export interface Refused {
  readonly is: 'held'
  /**
   * - `held`: another claim holds the key.
   * - `reserved`: the key is free, but reserved for the first waiter in the queue.
   * - `ended`: this claim was withdrawn or released, and will never be granted again.
   * - `revoked`: this claim holds the key, but its lease was revoked.
   * - `new`: the store has just created the key's record and can grant it after `remainingMs`, which is longer than
   *   the call's timeout allows. Repeat the request then, as part of the same attempt.
   */
  readonly because: 'held' | 'reserved' | 'ended' | 'revoked' | 'new'
  /** The label of the oldest holder, or of the waiter for which the key is reserved. Empty if there is neither. */
  readonly holder: string
  /** The highest token granted so far. */
  readonly token: number
  /** The time until the first holder expires (unless it renews), or until the reservation ends. An upper bound. */
  readonly remainingMs: number
  /**
   * Set only by a store without a clock, if the holder seems to have sent no heartbeat for a whole ttl. This is only a
   * guess from wall clocks. The client then keeps repeating its request during `remainingMs`, as part of the same
   * attempt.
   */
  readonly looksAbandoned?: boolean
  /**
   * With `replaces`: whether the replaced claim still held the key. That claim has ended, although the request was
   * refused.
   */
  readonly replaced?: boolean
}

/** One lease to renew. */
export interface RenewRequest {
  readonly key: string
  readonly claim: string
  readonly ttlMs: number
  /**
   * The client promises to renew this claim until it releases or withdraws the claim. So the store may give several
   * claims of the process one common expiry, as the etcd store does. Without this flag each claim expires by its own
   * ttl.
   */
  readonly shares?: boolean
  /** Reports a local handover to this claim. Needs the capability `successors`. */
  readonly succeeds?: HandoverRequest
  /**
   * No further renewal of this claim will follow. The lease expires `ttlMs` from now, even if that shortens the lease.
   * The client uses this to keep a key taken after the work has ended. Without the capability `lastRenewal` a store
   * renews as usual.
   */
  readonly last?: boolean
}

/**
 * A local handover: a process has passed its lease to its next waiter, and informs the store afterwards with a renewal.
 * The store swaps the claims in one atomic step, or answers `lost` if the previous claim has lost the key. A repeated
 * request is an ordinary renewal.
 */
export interface HandoverRequest {
  /** The claim of the previous holder. */
  readonly claim: string
  /**
   * The token of the new holder: one above the previous token. The store skips this value in its own grants, so no
   * other holder can get it (G2).
   */
  readonly token: number
}

/** Why a claim no longer holds the key. `released` also covers withdrawn and replaced claims. */
export type StoreLostReason = 'expired' | 'taken' | 'revoked' | 'released'

/** The result of one renewal. */
export type RenewOutcome =
  | { readonly is: 'renewed'; readonly ttlMs: number }
  | { readonly is: 'lost'; readonly reason: StoreLostReason }
  | { readonly is: 'unknown'; readonly cause: unknown }

/** The result of a release. A repeated release answers `released` again. */
export type ReleaseOutcome = { readonly is: 'released' } | { readonly is: 'lost'; readonly reason: StoreLostReason }

/** The state of a key, as `inspect` and `list` show it. */
export interface LeaseRecord {
  readonly key: string
  /** A free key keeps its record for a while, because its next token must be higher than the last. */
  readonly state: 'held' | 'free'
  /** The label of the holder. For a free key, the label of its last holder. */
  readonly holder: string
  readonly claim: string
  /** The highest token granted so far. */
  readonly token: number
  /** The ttl of the last grant or renewal, rounded up if the store counts in seconds. */
  readonly ttlMs: number
  /** The time until the lease expires, by the store's clock; 0 when free. */
  readonly remainingMs: number
  /** The time since the grant; 0 when free. */
  readonly heldMs: number
  /** How often the key has been granted. */
  readonly changes: number
  readonly revoked: boolean
  readonly meta: Json | null
  /** The clients in the store's queue, in the order in which they will be served. */
  readonly waiters: readonly { readonly holder: string; readonly waitedMs: number }[]
  /**
   * The holders of a key that is held with a `limit` above 1, oldest first; absent otherwise. `holder`, `claim`,
   * `heldMs`, `revoked` and `meta` then describe the oldest holder, and `remainingMs` describes the holder that expires
   * last.
   */
  readonly holders?: readonly HolderRecord[]
}

/** One holder of a key that is held with a `limit` above 1. */
export interface HolderRecord {
  readonly holder: string
  readonly claim: string
  readonly token: number
  readonly limit: number
  readonly heldMs: number
  readonly remainingMs: number
  readonly meta: Json | null
}

/** Selects the keys that `list` returns. They are sorted by code point. */
export interface ListOptions {
  /** Only keys that start with this. */
  readonly prefix?: string
  /** Also lists free keys without waiters, as long as their record exists. Default false. */
  readonly free?: boolean
}

/** The wake-ups of a watch. The client ignores their values. */
export type WakeUps = AsyncIterable<{ readonly token: number } | undefined> | AsyncIterable<void>

/** Says which waiter a watch is for, and when the watch ends. */
export interface WatchOptions {
  /** The waiting claim. A store with a queue wakes it only when its turn has come. */
  readonly claim: string
  /** Ends the watch. */
  readonly signal: AbortSignal
}

/** The features and promises of a store. The tables in the docs are generated from them. */
export interface StoreCapabilities {
  /** Whose clock decides expiry. */
  readonly clock: 'server' | 'machine' | 'injected' | 'observed'
  /** Where tokens come from. */
  readonly tokens: 'counter' | 'microseconds' | 'revision' | 'sequence' | 'transitions'
  /** The failures that a held lease survives. */
  readonly holdSurvives: readonly ('client restart' | 'store restart' | 'fail-over' | 'power loss')[]
  /** The events after which tokens are still higher than all earlier ones. */
  readonly tokensSurvive: readonly ('pruning' | 'store restart' | 'fail-over' | 'data loss')[]
  /** The smallest ttl, and the resolution of ttls, in ms. */
  readonly ttlMsMin: number
  readonly ttlMsGrain: number
  /**
   * How waiters learn that a key is free. `push`: the server notifies them. `look`: the store polls with a cheap read.
   * `poll`: waiters repeat their acquire.
   */
  readonly wakeUp: 'push' | 'look' | 'poll'
  /** Whether `queue` is honoured: first in, first out among processes. */
  readonly fair: boolean
  /** @deprecated Whether `queue.told` is honoured. It has no effect. */
  readonly tellsTurns?: boolean
  /**
   * Whether the store supports local handovers (`succeeds`). Such a store skips one token after each grant. The
   * holder's process may give that token to its next waiter. Default false. This field and `succeeds` cannot be
   * renamed, because stores and wrappers written by users refer to both names.
   */
  readonly successors?: boolean
  /** Whether `last` of a renewal is honoured. Default false. */
  readonly lastRenewal?: boolean
  /** Whether `limit` is honoured. Default false. */
  readonly limit?: boolean
  /** Whether `tokenFloor` is honoured. */
  readonly tokenFloor: boolean
  /** The longest key, in bytes of UTF-8. */
  readonly keyBytesMax: number
}

/**
 * Keeps leases in one database. The conformance suite of `holdfast/testing` checks an implementation.
 *
 * A failed call rejects with `StoreError`. Its `outcome` is `'unknown'` if the call may have been applied, and `'none'`
 * if it certainly was not.
 */
export interface LeaseStore {
  readonly name: string
  readonly contract: 1
  readonly capabilities: StoreCapabilities
  acquire(request: AcquireRequest, call?: CallOptions): Promise<Granted | Refused>
  /** One outcome for each request, in order. */
  renew(leases: readonly RenewRequest[], call?: CallOptions): Promise<RenewOutcome[]>
  release(grant: Grant, call?: CallOptions): Promise<ReleaseOutcome>
  /** Ends the claim's lease if it has one, removes the claim from the queue, and refuses it from then on (G6). */
  withdraw(key: string, claim: string, call?: CallOptions): Promise<void>
  inspect(key: string, call?: CallOptions): Promise<LeaseRecord | null>
  list(options?: ListOptions): AsyncIterable<LeaseRecord>
  /**
   * Refuses further renewals, so that the lease expires. `force` frees the key at once: two processes may then consider
   * themselves the holder, but fences still work. Returns the record as it was before, or null if the key was free.
   */
  revoke(key: string, options?: { readonly force?: boolean }, call?: CallOptions): Promise<LeaseRecord | null>
  /**
   * Yields when the key may be free for this claim. Wake-ups may be lost or spurious (G8). A store that needs time to
   * subscribe also yields when the subscription is ready.
   */
  watch?(key: string, options: WatchOptions): WakeUps
  /**
   * Identifies the server and its data. Two stores on one server, or on a server and its replica, return the same id. A
   * quorum refuses two nodes with the same id.
   */
  serverId?(call?: CallOptions): Promise<string>
  /**
   * For how many ms, counted back from now, the server has certainly lost no write. If a restart can lose data, this is
   * the uptime. A quorum checks this value after a grant.
   */
  keptForMs?(call?: CallOptions): Promise<number>
  /**
   * The time of day of the server that keeps `key`, in ms since 1970, or NaN if the server does not tell it. The time
   * may be wrong by a second. Schedules use it if their own machine's clock is far off.
   */
  timeMs?(key: string, call?: CallOptions): Promise<number>
  /** Closes the connections that the store opened itself, never a client that was passed to it. */
  close(): Promise<void>
}
