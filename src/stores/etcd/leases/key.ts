// Reads the state of one key in a single transaction, and interprets it.

import type { LeaseRecord, StoreLostReason } from '../../../protocol/contract.js'
import type { Deadline } from '../driver/deadline.js'
import type { Gateway } from '../driver/gateway.js'
import {
  decode,
  get,
  type KeyValue,
  NEWEST_FIRST,
  OLDEST_FIRST,
  type Op,
  type OpAnswer,
  type Txn,
  type TxnAnswer,
  tokenOf,
  valueIn,
} from '../driver/wire.js'
import { secondsOf, spareSeconds, type TimeLeft } from './lease-pool.js'
import { type GrantValue, HELD, type Names, REVOKED, type WaiterValue } from './names.js'

/** A waiter's entry in the queue. */
export interface QueueEntry {
  readonly claim: string
  readonly value: WaiterValue
  readonly kv: KeyValue
}

/**
 * The state of a key, read on behalf of one claim. `ended` says whether that claim has ended, and `own` is that claim's
 * entry in the queue. `last` is the claim that released the key most recently.
 */
export interface Snapshot {
  readonly held: { readonly claim: string; readonly revoked: boolean; readonly kv: KeyValue } | undefined
  readonly grant: { readonly value: GrantValue; readonly token: number; readonly changes: number } | undefined
  readonly last: string
  /** `withdrawn` or `revoked` if the claim has ended in that way, otherwise empty. */
  readonly ended: string
  readonly queue: readonly QueueEntry[]
  readonly own: QueueEntry | undefined
}

/** The operations that read a snapshot, with the first `waiters` entries of the queue. */
export const snapshotReads = (names: Names, claim: string, waiters: number): Op[] => [
  get({ key: names.held }),
  get({ key: names.record }),
  get({ key: names.last }),
  get({ key: names.ended(claim) }),
  get({ key: names.waiting(claim) }),
  get(names.queue, { ...OLDEST_FIRST, limit: String(waiters) }),
]

/** Reads the newest queue entry. If `revision` is given, entries created after that revision are ignored. */
export const readWaiterBefore = (names: Names, revision: string | undefined): Op =>
  get(names.queue, {
    ...NEWEST_FIRST,
    limit: '1',
    ...(revision === undefined ? {} : { max_create_revision: revision }),
  })

/** Parses the responses to `snapshotReads`. */
export function snapshotOf(answers: readonly OpAnswer[], claim: string): Snapshot {
  const first = (place: number) => answers[place]?.response_range?.kvs?.[0]
  const own = first(4)
  return {
    held: heldBy(first(0)),
    grant: grantIn(first(1)),
    last: decode(first(2)?.value),
    ended: decode(first(3)?.value),
    own: own === undefined ? undefined : { claim, value: valueIn(own), kv: own },
    queue: queueEntriesIn(answers[5]),
  }
}

export function heldBy(kv: KeyValue | undefined): Snapshot['held'] {
  if (kv === undefined) return undefined
  const value = decode(kv.value)
  return { claim: value.slice(1), revoked: value.startsWith(REVOKED), kv }
}

export function grantIn(kv: KeyValue | undefined): Snapshot['grant'] {
  if (kv === undefined) return undefined
  return { value: valueIn(kv), token: tokenOf(kv.mod_revision), changes: Number(kv.version ?? 0) }
}

export const queueEntriesIn = (answer: OpAnswer | undefined): QueueEntry[] =>
  (answer?.response_range?.kvs ?? []).map((kv) => {
    const key = decode(kv.key)
    return { claim: key.slice(key.indexOf('\0') + 1), value: valueIn(kv), kv }
  })

export const TXN = '/kv/txn'

export const run = (gateway: Gateway, what: string, txn: Txn, deadline: Deadline): Promise<TxnAnswer> =>
  gateway.ask<TxnAnswer>(what, TXN, txn, deadline)

/** Several reads at one revision. */
export const query = (gateway: Gateway, what: string, reads: readonly Op[], deadline: Deadline): Promise<TxnAnswer> =>
  gateway.read<TxnAnswer>(what, TXN, { success: reads }, deadline)

/** Reads the current state of the key. */
export async function read(
  gateway: Gateway,
  names: Names,
  claim: string,
  deadline: Deadline,
  waiters = 1_000,
): Promise<Snapshot> {
  const answer = await query(gateway, 'a read', snapshotReads(names, claim, waiters), deadline)
  return snapshotOf(answer.responses ?? [], claim)
}

/** Returns why a claim has lost the key. */
export function whyLost(snapshot: Snapshot, claim: string): StoreLostReason {
  if (snapshot.held?.claim === claim) return snapshot.held.revoked ? 'revoked' : 'expired'
  if (snapshot.ended !== '') return snapshot.ended === 'revoked' ? 'revoked' : 'released'
  if (snapshot.last === claim) return 'released'
  if (snapshot.held === undefined && (snapshot.grant === undefined || snapshot.grant.value.claim === claim))
    return 'expired'
  return snapshot.held === undefined && snapshot.grant?.value.claim === snapshot.last ? 'expired' : 'taken'
}

/** Whether this claim was the last to release the key. */
export const wasReleasedBy = (snapshot: Snapshot, claim: string): boolean =>
  snapshot.last === claim && snapshot.ended !== 'revoked'

/**
 * Returns the ttl that `inspect` reports. Normally that is the ttl from the acquire, which is stored with the grant.
 * But a renewal can ask for a different ttl, and then may move the key to a longer or shorter etcd lease (the server's
 * own ttl object). If the etcd lease does not match the stored ttl, the ttl of the etcd lease is reported.
 */
function ttlOf({ held, grant }: Snapshot, left: TimeLeft | undefined): number {
  const grantedMs = grant?.value.ttlMs ?? 0
  // An etcd lease has a ttl of 0 if it was deleted after the key was read, as by the next write of a schedule's record.
  if (left === undefined || left.ttlMs === 0 || held?.revoked === true) return grantedMs
  const seconds = secondsOf(grantedMs)
  const isAsGranted = left.ttlMs >= seconds * 1_000 && left.ttlMs <= (seconds + spareSeconds(seconds)) * 1_000
  return isAsGranted ? grantedMs : left.ttlMs
}

/** The record that `inspect` returns. `left` describes the holder's etcd lease. */
export function recordOf(
  key: string,
  snapshot: Snapshot,
  left: TimeLeft | undefined,
  wallMs: number,
): LeaseRecord | null {
  if (snapshot.grant === undefined && snapshot.queue.length === 0) return null
  const { value, token = 0, changes = 0 } = snapshot.grant ?? {}
  const isHeld = snapshot.held !== undefined
  return {
    key,
    state: isHeld ? 'held' : 'free',
    holder: value?.holder ?? '',
    claim: snapshot.held?.claim ?? (value === undefined || snapshot.last === value.claim ? '' : value.claim),
    token,
    ttlMs: ttlOf(snapshot, left),
    remainingMs: left?.leftMs ?? 0,
    heldMs: isHeld ? Math.max(0, wallMs - (value?.atMs ?? wallMs)) : 0,
    changes,
    revoked: snapshot.held?.revoked ?? false,
    meta: (value?.meta ?? null) as LeaseRecord['meta'],
    waiters: snapshot.queue.map((place) => ({
      holder: place.value.holder,
      waitedMs: Math.max(0, wallMs - place.value.sinceMs),
    })),
  }
}

export const asHeld = (claim: string) => HELD + claim
export const asRevoked = (claim: string) => REVOKED + claim
