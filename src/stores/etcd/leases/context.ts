// The state that the operations of one etcd store share. Its caches save reads, and hold the etcd leases and timers
// that are cleaned up when a claim ends. A stale entry cannot cause a wrong grant, because every transaction checks its
// conditions in etcd.
//
// - A claim is the id of one request for a lease. It holds a key, or waits in the key's queue.
// - An etcd lease is the server's own TTL object. When it expires, etcd deletes the keys attached to it.
// - A marker is an etcd key that records the end of a claim, so that a delayed acquire for that claim is refused.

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
  /** The etcd leases that held keys share. */
  readonly sharedLeases: SharedLeases
  readonly queueLeases: SharedLeases
  readonly prefix: string
  readonly clock: Clock
  /** Measures elapsed time, including the sleep of the machine. */
  readonly timeline: Timeline
  readonly endedRetentionMs: number
  readonly heldClaims: ClaimCache<{ readonly etcdLease: EtcdLease; readonly ttlMs: number }>
  /** The create revision of each waiting claim's queue entry. */
  readonly queueRevisions: ClaimCache<string>
  /** The etcd lease of each waiting claim's queue entry, and the timer that deletes the entry if polls stop. */
  readonly queuedClaims: ClaimCache<{ readonly etcdLease: SharedLease; readonly expiry?: Timer }>
  /** Keys whose last acquire was refused, so that the next probably will be too. Stored under the empty claim. */
  readonly contendedKeys: ClaimCache<true>
  longestTtlMs: number
}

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
  { heldClaims }: StoreContext,
  key: string,
  claim: string,
): { etcdLease: EtcdLease; ttlMs: number } | undefined {
  const heldClaim = heldClaims.get(key, claim)
  if (heldClaim !== undefined) unregisterClaim(heldClaim.etcdLease, key, claim)
  heldClaims.delete(key, claim)
  return heldClaim
}

/** Forgets a claim whose queue entry has certainly been deleted. */
export function forgetWaiter({ queueRevisions, queuedClaims }: StoreContext, key: string, claim: string): void {
  const queuedClaim = queuedClaims.get(key, claim)
  queuedClaim?.expiry?.cancel()
  if (queuedClaim !== undefined) unregisterClaim(queuedClaim.etcdLease, key, claim)
  queuedClaims.delete(key, claim)
  queueRevisions.delete(key, claim)
}

/**
 * Called after a failed attempt to end a claim. The key may still be attached to an etcd lease that other keys share,
 * and their keep-alives would keep the key locked. So that etcd lease is retired: it gets no more keep-alives. The
 * same applies to the claim's queue entry.
 */
export function retireClaimLeases({ heldClaims, queuedClaims }: StoreContext, key: string, claim: string): void {
  const heldClaim = heldClaims.get(key, claim)
  if (heldClaim !== undefined) retireIfShared(heldClaim.etcdLease)
  const queuedClaim = queuedClaims.get(key, claim)
  if (queuedClaim !== undefined) retireIfShared(queuedClaim.etcdLease)
}

/** Markers take space in etcd, and no network delays a request for longer than these 12 hours. */
const MARKER_RETENTION_MS_MAX = 43_200_000

export function markerRetentionMs(context: StoreContext, ttlMs = 0): number {
  return Math.max(
    context.endedRetentionMs,
    Math.min(MARKER_RETENTION_MS_MAX, 2 * Math.max(ttlMs, context.longestTtlMs)),
  )
}

const CACHE_ENTRIES_MAX = 100_000

export class ClaimCache<Value> {
  readonly #values = new BoundedMap<Value>(CACHE_ENTRIES_MAX)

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
