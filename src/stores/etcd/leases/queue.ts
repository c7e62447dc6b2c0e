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
import { isLeaseGone } from '../driver/failure.js'
import { del, get, isAbsent, isCreatedAt, isModifiedAt, isOnLease, put } from '../driver/wire.js'
import type { Context } from './context.js'
import { type QueueEntry, run } from './key.js'
import { secondsOf } from './lease-pool.js'
import { type Names, namesOf, type WaiterValue } from './names.js'
import { leave, retire } from './shared-leases.js'

/** Queues the claim, or keeps its entry alive. Returns `again` if the key may have become free meanwhile. */
export async function joinQueue(
  context: Context,
  names: Names,
  request: AcquireRequest,
  pollMs: number,
  own: QueueEntry | undefined,
  deadline: Deadline,
): Promise<'waiting' | 'again'> {
  const { key, claim, holder } = request
  const name = names.waiting(claim)
  const { queueLeases, queued } = context
  const known = queued.get(key, claim)?.etcdLease
  if (known !== undefined && own?.kv.lease === known.id && own.value.pollMs >= pollMs) {
    if (await queueLeases.extend(known, 2 * pollMs, key, claim, deadline)) return 'waiting'
  }
  const etcdLease = await queueLeases.take(2 * pollMs, key, claim, deadline)
  stopExpiry(context, request)
  queued.set(key, claim, { etcdLease })
  const sinceMs = own?.value.sinceMs ?? context.clock.wallMs()
  const value: WaiterValue = { holder, pollMs, sinceMs, raftTerm: etcdLease.raftTerm }
  const there = own === undefined ? isAbsent({ key: name }) : isCreatedAt(name, own.kv.create_revision ?? '0')
  const txn = {
    compare: [there, isAbsent({ key: names.ended(claim) })],
    success: [put(name, JSON.stringify(value), etcdLease.id), get({ key: names.held })],
  }
  const answer = await context.batcher.ask('a place in the queue', names.held, txn, deadline).catch((error) => {
    // The write may still arrive after the wait has ended. Keep-alives for other waiters must not preserve that entry.
    if (mayHaveBeenApplied(error) || isLeaseGone(error)) retire(etcdLease)
    if (!isLeaseGone(error)) throw error
  })
  if (answer?.succeeded !== true) return 'again'
  if (known !== undefined) leave(known, key, claim)
  // A concurrent request may have granted the key and unregistered the claim. The entry exists, so it must be tracked.
  queueLeases.touch(etcdLease, key, claim)
  context.places.set(key, claim, own?.kv.create_revision ?? answer.header?.revision ?? '0')
  return (answer.responses?.[1]?.response_range?.kvs ?? []).length > 0 || own !== undefined ? 'waiting' : 'again'
}

/** Called when a poll begins. A poll can wait for seconds while etcd elects a leader, and must not cost the place. */
export function stopExpiry({ queued }: Context, { key, claim }: AcquireRequest): void {
  queued.get(key, claim)?.expiry?.cancel()
}

/**
 * Called when a poll ends. If the waiter stops polling, the other waiters of this process still keep its etcd
 * lease alive. So a timer deletes the entry when an etcd lease of its own would have expired. If the deletion fails,
 * the entry expires later, because a claim without polls retires the etcd lease.
 */
export function startExpiry(context: Context, { key, claim }: AcquireRequest): void {
  const { queued, clock, batcher, gateway } = context
  const entry = queued.get(key, claim)
  if (entry === undefined) return
  entry.expiry?.cancel()
  const { etcdLease } = entry
  const expiry = clock.setTimer(etcdLease.seconds * 1_000, () => {
    const names = namesOf(context.prefix, key)
    const name = names.waiting(claim)
    const txn = { compare: [isOnLease(name, etcdLease.id)], success: [del({ key: name })] }
    if (!gateway.closed) batcher.ask('an expiry', names.held, txn, gateway.deadline(undefined)).catch(() => {})
  })
  expiry.keepAlive(false)
  queued.set(key, claim, { etcdLease, expiry })
}

/** Reserves a free key for the first waiter. Returns the remaining ms, or undefined if the state has changed. */
export async function reserve(
  context: Context,
  names: Names,
  head: QueueEntry | undefined,
  deadline: Deadline,
): Promise<number | undefined> {
  if (head === undefined) return undefined
  if (head.value.reserved === true) {
    const leftMs = await context.pool.left(head.kv.lease ?? '0', deadline)
    return leftMs === 0 ? undefined : leftMs
  }
  const etcdLease = await context.pool.grant(secondsOf(head.value.pollMs), deadline)
  const value: WaiterValue = { ...head.value, reserved: true }
  const answer = await run(
    context.gateway,
    'a reservation',
    {
      compare: [isModifiedAt(head.kv.key, head.kv.mod_revision ?? '0'), isAbsent({ key: names.held })],
      success: [put(head.kv.key, JSON.stringify(value), etcdLease.id)],
    },
    deadline,
  )
  return answer.succeeded === true ? context.pool.remainingMs(etcdLease) : undefined
}
