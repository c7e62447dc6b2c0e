// The FIFO queue of a key's waiters. Each waiter, identified by its claim, has an entry in etcd, and the entries are
// ordered by create revision. A dead waiter must not block the others, so an entry is attached to an etcd lease (the
// server's TTL object) that lasts two poll intervals, and each poll keeps it alive.
//
// The entries of one process share etcd leases (shared-leases.ts), so many polls need only one keep-alive. A shared
// etcd lease that may carry an abandoned entry is "retired": it gets no more keep-alives.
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

/** Queues the claim, or keeps its entry alive. Returns `again` if the write was refused or the key may now be free. */
export async function joinQueue(
  context: StoreContext,
  names: KeyNames,
  request: AcquireRequest,
  pollMs: number,
  existingEntry: QueueEntry | undefined,
  deadline: Deadline,
): Promise<'waiting' | 'again'> {
  const { key, claim, holder } = request
  const entryKey = names.queueEntry(claim)
  const entryTtlMs = 2 * pollMs
  const { queueLeases, queuedClaims } = context

  const currentLease = queuedClaims.get(key, claim)?.etcdLease
  const canKeepEtcdLease =
    currentLease !== undefined && existingEntry?.kv.lease === currentLease.id && existingEntry.value.pollMs >= pollMs
  if (canKeepEtcdLease) {
    if (await queueLeases.extend(currentLease, entryTtlMs, key, claim, deadline)) return 'waiting'
  }

  // Create the entry, or move it to another etcd lease. A move keeps its create revision, and so its queue position.
  const etcdLease = await queueLeases.take(entryTtlMs, key, claim, deadline)
  cancelQueueEntryExpiry(context, request)
  queuedClaims.set(key, claim, { etcdLease })
  const sinceMs = existingEntry?.value.sinceMs ?? context.clock.wallMs()
  const value: WaiterValue = { holder, pollMs, sinceMs, raftTerm: etcdLease.raftTerm }
  const isSameEntry =
    existingEntry === undefined
      ? isAbsent({ key: entryKey })
      : isCreatedAt(entryKey, existingEntry.kv.create_revision ?? '0')
  const txn = {
    compare: [isSameEntry, isAbsent({ key: names.endedMarker(claim) })],
    success: [put(entryKey, JSON.stringify(value), etcdLease.id), get({ key: names.held })],
  }
  const reply = await context.batcher.run('a place in the queue', names.held, txn, deadline).catch((error) => {
    // The write may still arrive after the wait has ended. Keep-alives for other waiters must not preserve that entry.
    if (mayHaveBeenApplied(error) || isEtcdLeaseNotFound(error)) retireIfShared(etcdLease)
    if (!isEtcdLeaseNotFound(error)) throw error
  })
  if (reply?.succeeded !== true) return 'again'

  if (currentLease !== undefined) unregisterClaim(currentLease, key, claim)
  // A concurrent request may have granted the key and unregistered the claim. The entry exists, so it must be tracked.
  queueLeases.recordRenewal(etcdLease, key, claim)
  const queueRevision = existingEntry?.kv.create_revision ?? reply.header?.revision ?? '0'
  context.queueRevisions.set(key, claim, queueRevision)

  const [, holderRead] = reply.responses ?? []
  const isHeld = (holderRead?.response_range?.kvs ?? []).length > 0
  const hasJustJoinedFreeKey = !isHeld && existingEntry === undefined
  return hasJustJoinedFreeKey ? 'again' : 'waiting'
}

/** Called when a poll begins. A poll can take seconds while etcd elects a leader, and the entry must survive that. */
export function cancelQueueEntryExpiry({ queuedClaims }: StoreContext, { key, claim }: AcquireRequest): void {
  queuedClaims.get(key, claim)?.expiry?.cancel()
}

/**
 * Called when a poll ends. If the waiter stops polling, the other waiters of this process still keep its etcd
 * lease alive. So a timer deletes the entry when an etcd lease of its own would have expired. If the deletion fails,
 * the entry expires later, because a claim without polls retires the etcd lease.
 */
export function scheduleQueueEntryExpiry(context: StoreContext, { key, claim }: AcquireRequest): void {
  const { queuedClaims, clock, batcher, gateway } = context
  const queuedClaim = queuedClaims.get(key, claim)
  if (queuedClaim === undefined) return
  queuedClaim.expiry?.cancel()

  const { etcdLease } = queuedClaim
  const expiry = clock.setTimer(etcdLease.ttlSeconds * 1_000, () => {
    const names = buildNames(context.prefix, key)
    const entryKey = names.queueEntry(claim)
    const txn = { compare: [isAttachedToLease(entryKey, etcdLease.id)], success: [del({ key: entryKey })] }
    if (!gateway.isClosed) batcher.run('an expiry', names.held, txn, gateway.createDeadline(undefined)).catch(() => {})
  })
  expiry.keepAlive(false)
  queuedClaims.set(key, claim, { etcdLease, expiry })
}

/** Reserves a free key for the first waiter. Returns the remaining ms, or undefined if the state has changed. */
export async function reserveForFirstWaiter(
  context: StoreContext,
  names: KeyNames,
  firstWaiter: QueueEntry | undefined,
  deadline: Deadline,
): Promise<number | undefined> {
  if (firstWaiter === undefined) return undefined
  if (firstWaiter.value.reserved === true) {
    const remainingMs = await context.leasePool.readRemainingMs(firstWaiter.kv.lease ?? '0', deadline)
    return remainingMs === 0 ? undefined : remainingMs
  }

  const etcdLease = await context.leasePool.create(toTtlSeconds(firstWaiter.value.pollMs), deadline)
  const value: WaiterValue = { ...firstWaiter.value, reserved: true }
  const reply = await runTxn(
    context.gateway,
    'a reservation',
    {
      compare: [isModifiedAt(firstWaiter.kv.key, firstWaiter.kv.mod_revision ?? '0'), isAbsent({ key: names.held })],
      success: [put(firstWaiter.kv.key, JSON.stringify(value), etcdLease.id)],
    },
    deadline,
  )
  return reply.succeeded === true ? context.leasePool.estimateRemainingMs(etcdLease) : undefined
}
