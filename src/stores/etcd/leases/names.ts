// The names of the etcd keys that store one lock. Each name starts with the store's prefix.
// - `h/<key>` (`held`) exists while the key is held, and expires with the holder's etcd lease. Its value is one letter
//   followed by the claim. The letter is normally 'c', and 'r' after a revocation.
// - `h/<key>\0<claim>` (`waiting`) is the queue entry of one waiter. The queue is ordered by create revision.
// - `r/<key>` (`record`) describes the latest grant. Its revision is the fencing token. Its version is the number of
//   grants.
// - `l/<key>` (`last`) contains the claim that most recently released the key. It is kept for a limited time.
// - `t/<key>\0<claim>` (`ended`) marks a claim that was withdrawn or revoked by force. It is kept for a limited time.
//
// The key of a lock cannot contain NUL (`\0`), so `h/<key>\0<claim>` is never the name of another lock (guarantee G11).
// The queue entries sort directly after `held`, so one comparison of a range can test for "no holder and no waiter".
import { type KeyRange, toBase64 } from '../driver/wire.js'

export const HELD_PREFIX = 'c'
export const REVOKED_PREFIX = 'r'

export interface KeyNames {
  readonly held: string
  readonly record: string
  readonly lastReleased: string
  readonly queue: KeyRange
  /** The holder and the queue. */
  readonly holderAndQueue: KeyRange
  endedMarker(claim: string): string
  queueEntry(claim: string): string
}

export function buildNames(prefix: string, key: string): KeyNames {
  const name = `${prefix}h/${key}`
  const held = toBase64(name)
  const range_end = toBase64(`${name}\x01`)
  return {
    held,
    record: toBase64(`${prefix}r/${key}`),
    lastReleased: toBase64(`${prefix}l/${key}`),
    queue: { key: toBase64(`${name}\0`), range_end },
    holderAndQueue: { key: held, range_end },
    endedMarker: (claim) => toBase64(`${prefix}t/${key}\0${claim}`),
    queueEntry: (claim) => toBase64(`${name}\0${claim}`),
  }
}

/** The range of all etcd keys with this prefix. */
export function prefixRange(text: string): KeyRange {
  const bytes = [...new TextEncoder().encode(text)]
  const last = bytes.pop() ?? 0 // never 0xff: this is UTF-8
  return { key: toBase64(text), range_end: btoa(String.fromCharCode(...bytes, last + 1)) }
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
