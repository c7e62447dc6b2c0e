// The storage layout: the etcd keys that make up one lock, and their values. Each name starts with the store's prefix.
// A claim is the id of one request for the lock, and an etcd lease is the server's own TTL object.
//
// The key of a lock cannot contain NUL (`\0`), so `h/<key>\0<claim>` is never the name of another lock.
import { type KeyRange, toBase64 } from '../driver/wire.js'

/** The value of `held` is one of these letters, followed by the holder's claim. */
export const HELD_PREFIX = 'c'
export const REVOKED_PREFIX = 'r'

/** All names are in base64, as etcd's JSON API expects. */
export interface KeyNames {
  /** `h/<key>` exists while the lock is held, and expires with the holder's etcd lease. */
  readonly held: string
  /** `r/<key>` describes the latest grant. Its revision is the fencing token, and its version counts the grants. */
  readonly record: string
  /** `l/<key>` contains the claim that most recently released the lock. It is kept for a limited time. */
  readonly lastReleased: string
  /** All queue entries. Waiters are served in the order of their entries' create revisions. */
  readonly queue: KeyRange
  /** Queue entries sort directly after `held`, so one comparison of this range tests for "no holder and no waiter". */
  readonly holderAndQueue: KeyRange
  /** `t/<key>\0<claim>` marks a claim that was withdrawn or revoked by force. It is kept for a limited time. */
  endedMarker(claim: string): string
  /** `h/<key>\0<claim>` represents one waiter. */
  queueEntry(claim: string): string
}

export function buildNames(prefix: string, key: string): KeyNames {
  const heldName = `${prefix}h/${key}`
  const held = toBase64(heldName)
  const range_end = toBase64(`${heldName}\x01`)
  return {
    held,
    record: toBase64(`${prefix}r/${key}`),
    lastReleased: toBase64(`${prefix}l/${key}`),
    queue: { key: toBase64(`${heldName}\0`), range_end },
    holderAndQueue: { key: held, range_end },
    endedMarker: (claim) => toBase64(`${prefix}t/${key}\0${claim}`),
    queueEntry: (claim) => toBase64(`${heldName}\0${claim}`),
  }
}

/** The range of all etcd keys with this prefix. Its exclusive end has the last byte incremented: `ab` to `ac`. */
export function prefixRange(prefix: string): KeyRange {
  const bytes = [...new TextEncoder().encode(prefix)]
  const lastByte = bytes.pop() ?? 0 // never 0xff: this is UTF-8
  return { key: toBase64(prefix), range_end: btoa(String.fromCharCode(...bytes, lastByte + 1)) }
}

/** The value of an `r/` key. */
export interface GrantValue {
  readonly claim: string
  readonly holder: string
  readonly ttlMs: number
  /** The time of the grant by the holder's wall clock. It never decides expiry. */
  readonly atMs: number
  readonly meta?: unknown
}

/** The value of a queue entry. */
export interface WaiterValue {
  readonly holder: string
  readonly pollMs: number
  /** The start of the wait by the waiter's wall clock. For display only. */
  readonly sinceMs: number
  /**
   * Another client sets this flag when it finds the key free and this waiter first in the queue. The waiter then has
   * one poll interval to take the key. After that, the waiter's entry expires.
   */
  readonly reserved?: boolean
  /**
   * The raft term in which the entry's etcd lease was created. After a change of etcd's leader, keep-alives for that
   * etcd lease are unreliable, so the waiter moves its entry to a new etcd lease.
   */
  readonly raftTerm: string | undefined
}
