// The state of one lock is spread over several etcd keys (names.ts). This file reads them in a single transaction, so
// that they form a consistent snapshot.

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

export interface QueueEntry {
  readonly claim: string
  readonly value: WaiterValue
  readonly kv: KeyValue
}

/** The state of a key, read on behalf of one claim (the id of one request for a lease). */
export interface KeySnapshot {
  readonly held: { readonly claim: string; readonly revoked: boolean; readonly kv: KeyValue } | undefined
  /** The latest grant, which remains after its lease has ended. `changes` counts the key's grants. */
  readonly grant: { readonly value: GrantValue; readonly token: number; readonly changes: number } | undefined
  /** Empty if no recent release is on record. */
  readonly lastReleasedClaim: string
  /** `withdrawn` or `revoked` if the claim has ended in that way, otherwise empty. */
  readonly endedReason: string
  readonly queue: readonly QueueEntry[]
  readonly ownQueueEntry: QueueEntry | undefined
}

/** A value for `waitersMax`, the number of queue entries that a snapshot reads. */
export const FIRST_WAITER_ONLY = 1

/** `parseSnapshot` depends on the order of these reads. */
export const buildSnapshotReads = (names: KeyNames, claim: string, waitersMax: number): TxnOp[] => [
  get({ key: names.held }),
  get({ key: names.record }),
  get({ key: names.lastReleased }),
  get({ key: names.endedMarker(claim) }),
  get({ key: names.queueEntry(claim) }),
  get(names.queue, { ...OLDEST_FIRST, limit: String(waitersMax) }),
]

export const buildNewestWaiterRead = (names: KeyNames, revision: string | undefined): TxnOp =>
  get(names.queue, {
    ...NEWEST_FIRST,
    limit: '1',
    ...(revision === undefined ? {} : { max_create_revision: revision }),
  })

export function parseSnapshot(replies: readonly OpResponse[], claim: string): KeySnapshot {
  const [held, record, lastReleased, endedMarker, queueEntry, queue] = replies
  const firstKv = (reply: OpResponse | undefined): KeyValue | undefined => reply?.response_range?.kvs?.[0]
  const ownEntry = firstKv(queueEntry)
  return {
    held: parseHolder(firstKv(held)),
    grant: parseGrant(firstKv(record)),
    lastReleasedClaim: fromBase64(firstKv(lastReleased)?.value),
    endedReason: fromBase64(firstKv(endedMarker)?.value),
    ownQueueEntry: ownEntry === undefined ? undefined : { claim, value: parseStoredValue(ownEntry), kv: ownEntry },
    queue: parseQueueEntries(queue),
  }
}

export function parseHolder(kv: KeyValue | undefined): KeySnapshot['held'] {
  if (kv === undefined) return undefined
  const value = fromBase64(kv.value)
  return { claim: value.slice(HELD_PREFIX.length), revoked: value.startsWith(REVOKED_PREFIX), kv }
}

export function parseGrant(kv: KeyValue | undefined): KeySnapshot['grant'] {
  if (kv === undefined) return undefined
  return { value: parseStoredValue(kv), token: parseToken(kv.mod_revision), changes: Number(kv.version ?? 0) }
}

export const parseQueueEntries = (reply: OpResponse | undefined): QueueEntry[] =>
  (reply?.response_range?.kvs ?? []).map((kv) => {
    const key = fromBase64(kv.key)
    return { claim: key.slice(key.indexOf('\0') + 1), value: parseStoredValue(kv), kv }
  })

export const TXN_PATH = '/kv/txn'

export const runTxn = (gateway: Gateway, label: string, txn: Txn, deadline: Deadline): Promise<TxnResponse> =>
  gateway.request<TxnResponse>(label, TXN_PATH, txn, deadline)

/** Several reads at one revision. */
export const runReadTxn = (
  gateway: Gateway,
  label: string,
  reads: readonly TxnOp[],
  deadline: Deadline,
): Promise<TxnResponse> => gateway.read<TxnResponse>(label, TXN_PATH, { success: reads }, deadline)

export async function readSnapshot(
  gateway: Gateway,
  names: KeyNames,
  claim: string,
  deadline: Deadline,
  waitersMax = 1_000,
): Promise<KeySnapshot> {
  const reply = await runReadTxn(gateway, 'a read', buildSnapshotReads(names, claim, waitersMax), deadline)
  return parseSnapshot(reply.responses ?? [], claim)
}

export function whyLost(snapshot: KeySnapshot, claim: string): StoreLostReason {
  if (snapshot.held?.claim === claim) return snapshot.held.revoked ? 'revoked' : 'expired'
  if (snapshot.endedReason !== '') return snapshot.endedReason === 'revoked' ? 'revoked' : 'released'
  if (snapshot.lastReleasedClaim === claim) return 'released'

  if (snapshot.held !== undefined) return 'taken'

  // A free key counts as `taken` only if another claim got it, and is not known to have released it.
  const { grant } = snapshot
  if (grant === undefined || grant.value.claim === claim) return 'expired'
  return grant.value.claim === snapshot.lastReleasedClaim ? 'expired' : 'taken'
}

export const wasReleasedBy = (snapshot: KeySnapshot, claim: string): boolean =>
  snapshot.lastReleasedClaim === claim && snapshot.endedReason !== 'revoked'

/**
 * Returns the ttl that `inspect` reports. Normally that is the ttl from the acquire, which is stored with the grant.
 * But a renewal can ask for a different ttl, and then may move the key to a longer or shorter etcd lease (the server's
 * own ttl object). If the etcd lease does not match the stored ttl, the ttl of the etcd lease is reported.
 */
function reportedTtlMs({ held, grant }: KeySnapshot, holderTtl: EtcdLeaseTtl | undefined): number {
  const grantedMs = grant?.value.ttlMs ?? 0
  // etcd reports a ttl of 0 if the etcd lease was deleted after the key was read, for example by a schedule's update.
  if (holderTtl === undefined || holderTtl.ttlMs === 0 || held?.revoked === true) return grantedMs

  const seconds = toTtlSeconds(grantedMs)
  const matchesGrant =
    holderTtl.ttlMs >= seconds * 1_000 && holderTtl.ttlMs <= (seconds + spareSeconds(seconds)) * 1_000
  return matchesGrant ? grantedMs : holderTtl.ttlMs
}

export function toLeaseRecord(
  key: string,
  snapshot: KeySnapshot,
  holderTtl: EtcdLeaseTtl | undefined,
  wallMs: number,
): LeaseRecord | null {
  if (snapshot.grant === undefined && snapshot.queue.length === 0) return null

  const { value, token = 0, changes = 0 } = snapshot.grant ?? {}
  const isHeld = snapshot.held !== undefined
  return {
    key,
    state: isHeld ? 'held' : 'free',
    holder: value?.holder ?? '',
    // A free key keeps showing the claim of an expired lease, but not that of a released one.
    claim:
      snapshot.held?.claim ?? (value === undefined || snapshot.lastReleasedClaim === value.claim ? '' : value.claim),
    token,
    ttlMs: reportedTtlMs(snapshot, holderTtl),
    remainingMs: holderTtl?.remainingMs ?? 0,
    heldMs: isHeld ? Math.max(0, wallMs - (value?.atMs ?? wallMs)) : 0,
    changes,
    revoked: snapshot.held?.revoked ?? false,
    meta: (value?.meta ?? null) as LeaseRecord['meta'],
    waiters: snapshot.queue.map((entry) => ({
      holder: entry.value.holder,
      waitedMs: Math.max(0, wallMs - entry.value.sinceMs),
    })),
  }
}

export const encodeHeldClaim = (claim: string) => HELD_PREFIX + claim
export const encodeRevokedClaim = (claim: string) => REVOKED_PREFIX + claim
