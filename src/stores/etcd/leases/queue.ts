// The queue of waiters for a key. Each waiter has an entry in etcd, and the entries are ordered by create revision. An
// entry is attached to an etcd lease that lasts two poll intervals. Each poll of the waiter keeps the etcd lease alive.
// The entries of one process share their etcd leases (shared-leases.ts), so many polls need only one keep-alive.
//
// If a client finds the key free but another waiter is first in the queue, the client reserves the key for that waiter.
// It does so by moving the waiter's entry to an etcd lease of only one poll interval. If the waiter does not come for
// the key in that time, etcd removes the entry and the next waiter is first.

import { mayHaveBeenApplied } from '../../../core/store-call.js'
import type { AcquireRequest } from '../../../protocol/contract.js'
import type { Deadline } from '../driver/deadline.js'
import { isEtcdLeaseNotFound } from '../driver/failure.js'
import { del, get, isAbsent, isAttachedToLease, isCreatedAt, isModifiedAt, put } from '../driver/wire.js'
import type { StoreContext } from './context.js'
import { toTtlSeconds } from './lease-pool.js'
import { buildNames, type KeyNames, type WaiterValue } from './names.js'
import { retireIfShared, unregisterClaim } from './shared-leases.js'
import { type QueueEntry, runTxn } from './snapshot.js'

/** Queues the claim, or keeps its entry alive. Returns `again` if the key may have become free meanwhile. */
export async function joinQueue(
  context: StoreContext,
  names: KeyNames,
  request: AcquireRequest,
  pollMs: number,
  own: QueueEntry | undefined,
  deadline: Deadline,
): Promise<'waiting' | 'again'> {
  const { key, claim, holder } = request
  const name = names.queueEntry(claim)
  const { queueLeases, queuedClaims: queued } = context
  const known = queued.get(key, claim)?.etcdLease
  if (known !== undefined && own?.kv.lease === known.id && own.value.pollMs >= pollMs) {
    if (await queueLeases.extend(known, 2 * pollMs, key, claim, deadline)) return 'waiting'
  }
  const etcdLease = await queueLeases.take(2 * pollMs, key, claim, deadline)
  cancelQueueEntryExpiry(context, request)
  queued.set(key, claim, { etcdLease })
  const sinceMs = own?.value.sinceMs ?? context.clock.wallMs()
  const value: WaiterValue = { holder, pollMs, sinceMs, raftTerm: etcdLease.raftTerm }
  const there = own === undefined ? isAbsent({ key: name }) : isCreatedAt(name, own.kv.create_revision ?? '0')
  const txn = {
    compare: [there, isAbsent({ key: names.endedMarker(claim) })],
    success: [put(name, JSON.stringify(value), etcdLease.id), get({ key: names.held })],
  }
  const answer = await context.batcher.run('a place in the queue', names.held, txn, deadline).catch((error) => {
    // The write may still arrive after the wait has ended. Keep-alives for other waiters must not preserve that entry.
    if (mayHaveBeenApplied(error) || isEtcdLeaseNotFound(error)) retireIfShared(etcdLease)
    if (!isEtcdLeaseNotFound(error)) throw error
  })
  if (answer?.succeeded !== true) return 'again'
  if (known !== undefined) unregisterClaim(known, key, claim)
  // A concurrent request may have granted the key and unregistered the claim. The entry exists, so it must be tracked.
  queueLeases.recordRenewal(etcdLease, key, claim)
  context.queueRevisions.set(key, claim, own?.kv.create_revision ?? answer.header?.revision ?? '0')
  return (answer.responses?.[1]?.response_range?.kvs ?? []).length > 0 || own !== undefined ? 'waiting' : 'again'
}

/** Called when a poll begins. A poll can wait for seconds while etcd elects a leader, and must not cost the place. */
export function cancelQueueEntryExpiry({ queuedClaims: queued }: StoreContext, { key, claim }: AcquireRequest): void {
  queued.get(key, claim)?.expiry?.cancel()
}

/**
 * Called when a poll ends. If the waiter stops polling, the other waiters of this process still keep its etcd
 * lease alive. So a timer deletes the entry when an etcd lease of its own would have expired. If the deletion fails,
 * the entry expires later, because a claim without polls retires the etcd lease.
 */
export function scheduleQueueEntryExpiry(context: StoreContext, { key, claim }: AcquireRequest): void {
  const { queuedClaims: queued, clock, batcher, gateway } = context
  const entry = queued.get(key, claim)
  if (entry === undefined) return
  entry.expiry?.cancel()
  const { etcdLease } = entry
  const expiry = clock.setTimer(etcdLease.ttlSeconds * 1_000, () => {
    const names = buildNames(context.prefix, key)
    const name = names.queueEntry(claim)
    const txn = { compare: [isAttachedToLease(name, etcdLease.id)], success: [del({ key: name })] }
    if (!gateway.isClosed) batcher.run('an expiry', names.held, txn, gateway.createDeadline(undefined)).catch(() => {})
  })
  expiry.keepAlive(false)
  queued.set(key, claim, { etcdLease, expiry })
}

/** Reserves a free key for the first waiter. Returns the remaining ms, or undefined if the state has changed. */
export async function reserveForFirstWaiter(
  context: StoreContext,
  names: KeyNames,
  head: QueueEntry | undefined,
  deadline: Deadline,
): Promise<number | undefined> {
  if (head === undefined) return undefined
  if (head.value.reserved === true) {
    const leftMs = await context.leasePool.readRemainingMs(head.kv.lease ?? '0', deadline)
    return leftMs === 0 ? undefined : leftMs
  }
  const etcdLease = await context.leasePool.create(toTtlSeconds(head.value.pollMs), deadline)
  const value: WaiterValue = { ...head.value, reserved: true }
  const answer = await runTxn(
    context.gateway,
    'a reservation',
    {
      compare: [isModifiedAt(head.kv.key, head.kv.mod_revision ?? '0'), isAbsent({ key: names.held })],
      success: [put(head.kv.key, JSON.stringify(value), etcdLease.id)],
    },
    deadline,
  )
  return answer.succeeded === true ? context.leasePool.estimateRemainingMs(etcdLease) : undefined
}
