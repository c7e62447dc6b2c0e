// The interface of a backend that offers compare-and-set on versioned records, but no server clock. store.ts builds
// leases and their expiry on it.
import type { CallOptions, Json } from '../../../protocol/contract.js'

/** The stored record of one key. */
export interface ObservedRecord {
  /** The holder's claim. It stays after the lease has expired, and is empty after a release. */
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
   * The wall-clock time until which a released key stays taken (`minHoldMs`). Each client compares it with its own
   * clock. The lease has ended, so clock skew cannot cause two holders.
   */
  readonly keptUntilMs?: number
  /** Claims that were withdrawn, oldest first. */
  readonly ended: readonly { readonly claim: string; readonly revoked: boolean }[]
}

/** The record of a key that was never granted, or was deleted. */
export const EMPTY_RECORD: ObservedRecord = {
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
export interface Versioned {
  readonly record: ObservedRecord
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

/** The record is too new to be granted. The acquire can be retried after `leftMs`. */
export class NotYet<Read extends Versioned = Versioned> {
  readonly read: Read
  readonly leftMs: number

  constructor(read: Read, leftMs: number) {
    this.read = read
    this.leftMs = leftMs
  }
}

/** The purpose of a write. A `last renewal` replaces a release, and keeps the key taken until `minHoldMs` is over. */
export type WriteKind = 'grant' | 'renewal' | 'last renewal' | 'other'

/** A backend's records. Each method throws StoreError, whose `outcome` says whether a write may have been applied. */
export interface VersionedRecords<Read extends Versioned = Versioned> {
  /** Reads the latest record, or null if there is none. */
  read(key: string, call?: CallOptions): Promise<Read | null>
  /**
   * Replaces the version `over`, or creates the record if `over` is null. Returns the new record, or undefined if
   * another client wrote first. For a grant, the backend chooses a token above all earlier tokens of the key. Only a
   * grant may return NotYet.
   */
  write(
    key: string,
    record: ObservedRecord,
    over: Read | null,
    kind: WriteKind,
    call?: CallOptions,
  ): Promise<Read | NotYet<Read> | undefined>
  /** The server's wall clock, or undefined if the server does not report it. */
  serverTimeMs?(): Promise<number | undefined>
  /** Yields all records whose key has this prefix, in any order. */
  list(prefix: string): AsyncIterable<{ readonly key: string; readonly read: Read }>
  /**
   * Yields the record when the watch starts and after each write. If it yields undefined, the caller must read the
   * record.
   */
  watch?(key: string, signal: AbortSignal): AsyncIterable<Read | null | undefined>
  close(): Promise<void>
}
