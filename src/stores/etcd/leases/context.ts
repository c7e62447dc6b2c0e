// The state that the operations of one etcd store share. The caches in this state exist only to avoid reads. A stale
// entry is harmless, because every transaction checks its conditions in etcd.
//
// An "etcd lease" is the server's own ttl object. When an etcd lease expires, etcd deletes the keys attached to it.
//
// Ended claims take space until their retention is over, which is long if the process runs schedules or elections.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock, Timer } from '../../../core/clock.js'
import type { Timeline } from '../../../core/timeline.js'
import type { RenewRequest } from '../../../protocol/contract.js'
import type { Deadline } from '../driver/deadline.js'
import type { Gateway } from '../driver/gateway.js'
import type { TxnBatcher } from './batches.js'
import { type EtcdLease, type LeasePool, LONG_TTL_MS } from './lease-pool.js'
import { retireIfShared, type SharedLease, type SharedLeases, unregisterClaim } from './shared-leases.js'

export interface StoreContext {
  readonly gateway: Gateway
  readonly batcher: TxnBatcher
  readonly leasePool: LeasePool
  readonly sharedLeases: SharedLeases
  /** The etcd leases of queue entries. */
  readonly queueLeases: SharedLeases
  readonly prefix: string
  readonly clock: Clock
  /** Measures elapsed time, including the sleep of the machine. */
  readonly timeline: Timeline
  readonly endedRetentionMs: number
  /** The etcd lease and the ttl of each claim that holds a key. */
  readonly heldClaims: ClaimCache<{ readonly etcdLease: EtcdLease; readonly ttlMs: number }>
  /** The create revision of each waiting claim's queue entry. */
  readonly queueRevisions: ClaimCache<string>
  /** The etcd lease of each waiting claim's queue entry, and the timer that deletes the entry if polls stop. */
  readonly queuedClaims: ClaimCache<{ readonly etcdLease: SharedLease; readonly expiry?: Timer }>
  /** Keys whose last acquire was refused. Their next acquire will probably be refused too. */
  readonly contendedKeys: ClaimCache<true>
  /** The longest ttl requested through this store. */
  longestTtlMs: number
}

/** Returns an etcd lease for a key. It is a shared etcd lease if the request allows that. */
export function takeEtcdLease(
  context: StoreContext,
  { key, claim, ttlMs, shares }: RenewRequest,
  deadline: Deadline,
): Promise<EtcdLease> {
  return shares === true && ttlMs <= LONG_TTL_MS
    ? context.sharedLeases.take(ttlMs, key, claim, deadline)
    : context.leasePool.take(ttlMs, deadline)
}

/** Forgets a claim that has certainly ended. Returns its etcd lease, if known. */
export function forgetClaim(
  { heldClaims: held }: StoreContext,
  key: string,
  claim: string,
): { etcdLease: EtcdLease; ttlMs: number } | undefined {
  const mine = held.get(key, claim)
  if (mine !== undefined) unregisterClaim(mine.etcdLease, key, claim)
  held.delete(key, claim)
  return mine
}

/** Forgets a claim whose queue entry has certainly been deleted. */
export function forgetWaiter(
  { queueRevisions: places, queuedClaims: queued }: StoreContext,
  key: string,
  claim: string,
): void {
  const entry = queued.get(key, claim)
  entry?.expiry?.cancel()
  if (entry !== undefined) unregisterClaim(entry.etcdLease, key, claim)
  queued.delete(key, claim)
  places.delete(key, claim)
}

/**
 * Called after a failed attempt to end a claim. The key may still be attached to an etcd lease that other keys share,
 * and their keep-alives would keep the key locked. So that etcd lease is retired: it gets no more keep-alives. The
 * same applies to the claim's queue entry.
 */
export function retireClaimLeases(
  { heldClaims: held, queuedClaims: queued }: StoreContext,
  key: string,
  claim: string,
): void {
  const mine = held.get(key, claim)
  if (mine !== undefined) retireIfShared(mine.etcdLease)
  const entry = queued.get(key, claim)
  if (entry !== undefined) retireIfShared(entry.etcdLease)
}

/**
 * etcd remembers an ended claim in order to refuse an acquire for that claim that arrives late. Each remembered claim
 * takes space, so a long ttl extends the retention to at most 12 hours. No network delays a request for longer.
 */
const RETENTION_MS_MAX = 43_200_000

/**
 * How long etcd must remember an ended claim: twice the longest ttl (capped at 12 hours), but at least
 * `endedRetentionMs`.
 */
export function markerRetentionMs(context: StoreContext, ttlMs = 0): number {
  return Math.max(context.endedRetentionMs, Math.min(RETENTION_MS_MAX, 2 * Math.max(ttlMs, context.longestTtlMs)))
}

/** The most entries in one cache. A full cache evicts its oldest entry. After a miss, an operation reads from etcd. */
const CACHED_MAX = 100_000

/** A bounded cache with one value per key and claim. */
export class ClaimCache<Value> {
  readonly #values = new BoundedMap<Value>(CACHED_MAX)

  get(key: string, claim: string): Value | undefined {
    return this.#values.get(`${key}\0${claim}`)
  }

  set(key: string, claim: string, value: Value): void {
    this.#values.set(`${key}\0${claim}`, value)
  }

  delete(key: string, claim: string): void {
    this.#values.delete(`${key}\0${claim}`)
  }
}
