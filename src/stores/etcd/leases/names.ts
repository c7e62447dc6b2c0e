// The layout of keys in etcd. A lease key cannot contain NUL, so NUL separates it from a claim unambiguously (G11).
//
//   <prefix>h/<key>              the holder, on its etcd lease: 'c' ('r' if revoked), then the claim
//   <prefix>h/<key> NUL <claim>  a waiter; the queue is ordered by create revision
//   <prefix>r/<key>              the last grant; its revision is the token, and its version counts the grants
//   <prefix>l/<key>              the last claim that released the key; kept for a limited time
//   <prefix>t/<key> NUL <claim>  a claim that was withdrawn or revoked by force; kept for a limited time
//
// The holder and the waiters are adjacent, so that one comparison of a range covers both.
import { encode, type Range } from '../driver/wire.js'

export const HELD = 'c'
export const REVOKED = 'r'

export interface Names {
  readonly held: string
  readonly record: string
  readonly last: string
  readonly queue: Range
  /** The holder and the queue. */
  readonly wanted: Range
  ended(claim: string): string
  waiting(claim: string): string
}

export function namesOf(prefix: string, key: string): Names {
  const name = `${prefix}h/${key}`
  const held = encode(name)
  const range_end = encode(`${name}\x01`)
  return {
    held,
    record: encode(`${prefix}r/${key}`),
    last: encode(`${prefix}l/${key}`),
    queue: { key: encode(`${name}\0`), range_end },
    wanted: { key: held, range_end },
    ended: (claim) => encode(`${prefix}t/${key}\0${claim}`),
    waiting: (claim) => encode(`${name}\0${claim}`),
  }
}

/** The range of all etcd keys with this prefix. */
export function beginningWith(text: string): Range {
  const bytes = [...new TextEncoder().encode(text)]
  const last = bytes.pop() ?? 0 // never 0xff: this is UTF-8
  return { key: encode(text), range_end: btoa(String.fromCharCode(...bytes, last + 1)) }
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
  /** The key is reserved for this waiter, whose entry expires after one poll interval. */
  readonly reserved?: boolean
  /** The raft term in which the entry's etcd lease was created. Under another leader that lease is replaced. */
  readonly raftTerm: string | undefined
}
