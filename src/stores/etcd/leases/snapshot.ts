// Reads the state of one key in a single transaction, and interprets it.

import type { LeaseRecord, StoreLostReason } from '../../../protocol/contract.js'
import type { Deadline } from '../driver/deadline.js'
import type { Gateway } from '../driver/gateway.js'
import {
  fromBase64,
  get,
  type KeyValue,
  NEWEST_FIRST,
  OLDEST_FIRST,
  type OpResponse,
  parseStoredValue,
  parseToken,
  type Txn,
  type TxnOp,
  type TxnResponse,
} from '../driver/wire.js'
import { type EtcdLeaseTtl, spareSeconds, toTtlSeconds } from './lease-pool.js'
import { type GrantValue, HELD_PREFIX, type KeyNames, REVOKED_PREFIX, type WaiterValue } from './names.js'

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
export interface KeySnapshot {
  readonly held: { readonly claim: string; readonly revoked: boolean; readonly kv: KeyValue } | undefined
  readonly grant: { readonly value: GrantValue; readonly token: number; readonly changes: number } | undefined
  readonly lastReleasedClaim: string
  /** `withdrawn` or `revoked` if the claim has ended in that way, otherwise empty. */
  readonly endedReason: string
  readonly queue: readonly QueueEntry[]
  readonly ownQueueEntry: QueueEntry | undefined
}

/** The operations that read a snapshot, with the first `waiters` entries of the queue. */
export const buildSnapshotReads = (names: KeyNames, claim: string, waiters: number): TxnOp[] => [
  get({ key: names.held }),
  get({ key: names.record }),
  get({ key: names.lastReleased }),
  get({ key: names.endedMarker(claim) }),
  get({ key: names.queueEntry(claim) }),
  get(names.queue, { ...OLDEST_FIRST, limit: String(waiters) }),
]

/** Reads the newest queue entry. If `revision` is given, entries created after that revision are ignored. */
export const buildNewestWaiterRead = (names: KeyNames, revision: string | undefined): TxnOp =>
  get(names.queue, {
    ...NEWEST_FIRST,
    limit: '1',
    ...(revision === undefined ? {} : { max_create_revision: revision }),
  })

/** Parses the responses to `snapshotReads`. */
export function parseSnapshot(answers: readonly OpResponse[], claim: string): KeySnapshot {
  const first = (place: number) => answers[place]?.response_range?.kvs?.[0]
  const own = first(4)
  return {
    held: parseHolder(first(0)),
    grant: parseGrant(first(1)),
    lastReleasedClaim: fromBase64(first(2)?.value),
    endedReason: fromBase64(first(3)?.value),
    ownQueueEntry: own === undefined ? undefined : { claim, value: parseStoredValue(own), kv: own },
    queue: parseQueueEntries(answers[5]),
  }
}

export function parseHolder(kv: KeyValue | undefined): KeySnapshot['held'] {
  if (kv === undefined) return undefined
  const value = fromBase64(kv.value)
  return { claim: value.slice(1), revoked: value.startsWith(REVOKED_PREFIX), kv }
}

export function parseGrant(kv: KeyValue | undefined): KeySnapshot['grant'] {
  if (kv === undefined) return undefined
  return { value: parseStoredValue(kv), token: parseToken(kv.mod_revision), changes: Number(kv.version ?? 0) }
}

export const parseQueueEntries = (answer: OpResponse | undefined): QueueEntry[] =>
  (answer?.response_range?.kvs ?? []).map((kv) => {
    const key = fromBase64(kv.key)
    return { claim: key.slice(key.indexOf('\0') + 1), value: parseStoredValue(kv), kv }
  })

export const TXN_PATH = '/kv/txn'

export const runTxn = (gateway: Gateway, what: string, txn: Txn, deadline: Deadline): Promise<TxnResponse> =>
  gateway.request<TxnResponse>(what, TXN_PATH, txn, deadline)

/** Several reads at one revision. */
export const runReadTxn = (
  gateway: Gateway,
  what: string,
  reads: readonly TxnOp[],
  deadline: Deadline,
): Promise<TxnResponse> => gateway.read<TxnResponse>(what, TXN_PATH, { success: reads }, deadline)

/** Reads the current state of the key. */
export async function readSnapshot(
  gateway: Gateway,
  names: KeyNames,
  claim: string,
  deadline: Deadline,
  waiters = 1_000,
): Promise<KeySnapshot> {
  const answer = await runReadTxn(gateway, 'a read', buildSnapshotReads(names, claim, waiters), deadline)
  return parseSnapshot(answer.responses ?? [], claim)
}

/** Returns why a claim has lost the key. */
export function whyLost(snapshot: KeySnapshot, claim: string): StoreLostReason {
  if (snapshot.held?.claim === claim) return snapshot.held.revoked ? 'revoked' : 'expired'
  if (snapshot.endedReason !== '') return snapshot.endedReason === 'revoked' ? 'revoked' : 'released'
  if (snapshot.lastReleasedClaim === claim) return 'released'
  if (snapshot.held === undefined && (snapshot.grant === undefined || snapshot.grant.value.claim === claim))
    return 'expired'
  return snapshot.held === undefined && snapshot.grant?.value.claim === snapshot.lastReleasedClaim ? 'expired' : 'taken'
}

/** Whether this claim was the last to release the key. */
export const wasReleasedBy = (snapshot: KeySnapshot, claim: string): boolean =>
  snapshot.lastReleasedClaim === claim && snapshot.endedReason !== 'revoked'

/**
 * Returns the ttl that `inspect` reports. Normally that is the ttl from the acquire, which is stored with the grant.
 * But a renewal can ask for a different ttl, and then may move the key to a longer or shorter etcd lease (the server's
 * own ttl object). If the etcd lease does not match the stored ttl, the ttl of the etcd lease is reported.
 */
function ttlOf({ held, grant }: KeySnapshot, left: EtcdLeaseTtl | undefined): number {
  const grantedMs = grant?.value.ttlMs ?? 0
  // An etcd lease has a ttl of 0 if it was deleted after the key was read, as by the next write of a schedule's record.
  if (left === undefined || left.ttlMs === 0 || held?.revoked === true) return grantedMs
  const seconds = toTtlSeconds(grantedMs)
  const isAsGranted = left.ttlMs >= seconds * 1_000 && left.ttlMs <= (seconds + spareSeconds(seconds)) * 1_000
  return isAsGranted ? grantedMs : left.ttlMs
}

/** The record that `inspect` returns. `left` describes the holder's etcd lease. */
export function toLeaseRecord(
  key: string,
  snapshot: KeySnapshot,
  left: EtcdLeaseTtl | undefined,
  wallMs: number,
): LeaseRecord | null {
  if (snapshot.grant === undefined && snapshot.queue.length === 0) return null
  const { value, token = 0, changes = 0 } = snapshot.grant ?? {}
  const isHeld = snapshot.held !== undefined
  return {
    key,
    state: isHeld ? 'held' : 'free',
    holder: value?.holder ?? '',
    claim:
      snapshot.held?.claim ?? (value === undefined || snapshot.lastReleasedClaim === value.claim ? '' : value.claim),
    token,
    ttlMs: ttlOf(snapshot, left),
    remainingMs: left?.remainingMs ?? 0,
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

export const encodeHeldClaim = (claim: string) => HELD_PREFIX + claim
export const encodeRevokedClaim = (claim: string) => REVOKED_PREFIX + claim
