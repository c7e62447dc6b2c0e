// The interface of a backend that offers compare-and-set on versioned records, but no server clock. store.ts builds
// leases and their expiry on it.
import type { CallOptions, Json } from '../../../protocol/contract.js'

/** The stored record of one key. */
export interface StoredRecord {
  /** The holder's claim. An expired lease leaves its claim in this field. A release empties the field. */
  readonly claim: string
  readonly holder: string
  readonly ttlMs: number
  /** The biggest token granted so far. */
  readonly token: number
  /** Counts grants. */
  readonly changes: number
  /** The time of the grant by the holder's wall clock. For display only. */
  readonly grantedAtMs: number
  /** Counts grants and renewals. */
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
  /** Claims that were withdrawn, oldest first. */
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

/** A record as it was read. */
export interface RecordSnapshot {
  readonly record: StoredRecord
  /** Changes with every write. */
  readonly version: string
  /**
   * Changes with every heartbeat: a grant or a renewal. A waiter counts the ttl from when it first saw this value.
   * A withdrawal or a revocation leaves the value unchanged, and so does not extend the lease.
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
 * has such a delay. The acquire can be retried after `leftMs`.
 */
export class GrantDelay<Read extends RecordSnapshot = RecordSnapshot> {
  readonly snapshot: Read
  readonly remainingMs: number

  constructor(read: Read, leftMs: number) {
    this.snapshot = read
    this.remainingMs = leftMs
  }
}

/**
 * The purpose of a write. When a holder releases a key before `minHoldMs` is over, the client sends a `last renewal`
 * instead of a release. That renewal keeps the key taken for the rest of `minHoldMs`.
 */
export type WriteKind = 'grant' | 'renewal' | 'last renewal' | 'other'

/** A backend's records. Each method throws StoreError, whose `outcome` says whether a write may have been applied. */
export interface VersionedBackend<Read extends RecordSnapshot = RecordSnapshot> {
  /** Reads the latest record, or null if there is none. */
  read(key: string, call?: CallOptions): Promise<Read | null>
  /**
   * Replaces the stored record with `record`. `over` is the record that the caller last read, or null to create the
   * record. Returns the new record, or undefined if another client has written since that read. For a grant, the
   * backend chooses a token above all earlier tokens of the key. Only a grant may return NotYet.
   */
  write(
    key: string,
    record: StoredRecord,
    over: Read | null,
    kind: WriteKind,
    call?: CallOptions,
  ): Promise<Read | GrantDelay<Read> | undefined>
  /** The server's wall clock, or undefined if the server does not report it. */
  serverTimeMs?(): Promise<number | undefined>
  /** Yields all records whose key has this prefix, in any order. */
  list(prefix: string): AsyncIterable<{ readonly key: string; readonly read: Read }>
  /**
   * Yields the record when the watch starts and after each write. The value undefined means that the record may have
   * changed, and that the caller has to fetch it with `read`.
   */
  watch?(key: string, signal: AbortSignal): AsyncIterable<Read | null | undefined>
  close(): Promise<void>
}
