// What NATS and Kubernetes implement to become a lease store: one record per key, written with compare-and-set. The
// server does not expire records, so store.ts builds leases and their expiry on top of this interface.
import type { CallOptions, Json } from '../../../protocol/contract.js'

export interface StoredRecord {
  /** The id of the request that was granted the lease. It stays after the lease expires, and is '' after a release. */
  readonly claim: string
  readonly holder: string
  readonly ttlMs: number
  /** The highest fencing token granted so far. */
  readonly token: number
  /** Counts grants. */
  readonly changes: number
  /** The time of the grant by the holder's wall clock. For display only. */
  readonly grantedAtMs: number
  /**
   * Counts heartbeats (grants and renewals), so that NATS can derive `beat` from it. Kubernetes uses the fields of its
   * Lease for that, and always reads this count as 0.
   */
  readonly beats: number
  readonly revoked: boolean
  readonly meta: Json | null
  /** The last claim that released the key. */
  readonly lastEnded: string
  /**
   * With the option `minHoldMs`, a key stays taken for a while after its release. This is the wall-clock time at which
   * the key becomes free. Each client compares the time with its own clock. A client whose clock is ahead may take the
   * key early. That cannot cause two holders, because the previous holder has already stopped.
   */
  readonly keptUntilMs?: number
  /** Claims that were withdrawn (cancelled), oldest first. An acquire that arrives late with one of them is refused. */
  readonly ended: readonly { readonly claim: string; readonly revoked: boolean }[]
}

/** The record of a key that was never granted, or was deleted. */
export const EMPTY_RECORD: StoredRecord = {
  claim: '',
  holder: '',
  ttlMs: 0,
  token: 0,
  changes: 0,
  grantedAtMs: 0,
  beats: 0,
  revoked: false,
  meta: null,
  lastEnded: '',
  ended: [],
}

export interface RecordSnapshot {
  readonly record: StoredRecord
  /** Changes with every write. */
  readonly version: string
  /**
   * Changes with every heartbeat: a grant or a renewal. A waiter counts the TTL from when it first saw this value.
   * Other writes leave the value unchanged, and so do not extend the lease.
   */
  readonly beat: string
  /**
   * When the record was written, by the server's wall clock if the server reports it. It is never used to decide
   * expiry.
   */
  readonly writtenAtMs?: number | undefined
}

/**
 * A backend's answer when it cannot grant a key yet, because the key's record was created only a moment ago. Kubernetes
 * has such a delay. The acquire can be retried after `remainingMs`.
 */
export class GrantDelay<Snapshot extends RecordSnapshot = RecordSnapshot> {
  readonly snapshot: Snapshot
  readonly remainingMs: number

  constructor(snapshot: Snapshot, remainingMs: number) {
    this.snapshot = snapshot
    this.remainingMs = remainingMs
  }
}

/**
 * The purpose of a write. When a holder releases a key before `minHoldMs` is over, the client sends a `last renewal`
 * instead of a release. That renewal keeps the key taken for the rest of `minHoldMs`.
 */
export type WriteKind = 'grant' | 'renewal' | 'last renewal' | 'other'

/** A backend's records. Each method throws StoreError, whose `outcome` says whether a write may have been applied. */
export interface VersionedBackend<Snapshot extends RecordSnapshot = RecordSnapshot> {
  /** Reads the latest record, or null if there is none. */
  read(key: string, call?: CallOptions): Promise<Snapshot | null>
  /**
   * Compare-and-set: stores `record` if the key is still at `expected`, which is null to create the record. Returns the
   * new snapshot, or undefined if another client has written in between. For a grant, the backend chooses a token above
   * all earlier tokens of the key. Only a grant may return a `GrantDelay`.
   */
  write(
    key: string,
    record: StoredRecord,
    expected: Snapshot | null,
    kind: WriteKind,
    call?: CallOptions,
  ): Promise<Snapshot | GrantDelay<Snapshot> | undefined>
  /** The server's wall clock, or undefined if the server does not report it. */
  serverTimeMs?(): Promise<number | undefined>
  /** Yields all records whose key has this prefix, in any order. */
  list(prefix: string): AsyncIterable<{ readonly key: string; readonly read: Snapshot }>
  /**
   * Yields the record when the watch starts and after each write. The value undefined means that the record may have
   * changed, and that the caller has to fetch it with `read`.
   */
  watch?(key: string, signal: AbortSignal): AsyncIterable<Snapshot | null | undefined>
  close(): Promise<void>
}
