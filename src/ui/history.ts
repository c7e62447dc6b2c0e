// The history that the dashboard shows: the latest record of each key, and its terms. Here, a term is the time for
// which one holder had the key. A store does not say how a lease ended. The ending is inferred from the last poll that
// saw the lease and the first poll that did not.
import type { LeaseRecord } from '../protocol/contract.js'
import { LATE_RENEWAL_TTL_FRACTION } from '../tasks/health/records.js'
import { parseListProblem } from '../tasks/health/set-record.js'
import type { RunStatus } from '../tasks/health/status.js'
import type { LeaseEnding, Term } from './views.js'

const KEPT_MS = 86_400_000
const TERMS_PER_KEY_MAX = 200
const TERMS_MAX = 50_000
/**
 * A holder normally renews when 50 % of its ttl is left. Below 40 %, the renewal counts as overdue. If an overdue lease
 * disappears around its expiry time, the history assumes that the lease expired and was not released.
 */
const OVERDUE_SHARE = 0.4
/**
 * The largest error that is expected in `remainingMs`. etcd reports only whole seconds. NATS and Kubernetes report no
 * expiry at all. With these two, the client counts the ttl from the poll that first saw a renewal, and that poll comes
 * some time after the renewal.
 */
const EXPIRY_ERROR_MS = 1_000
/** If a caller gives up and tries again within this time, the two attempts count as one wait. */
const BREAK_MS = 10_000
/** A run starts within this time of the grant of its lease. */
const SAME_START_MS = 900

export interface ObservedTerm extends Term {
  end: Term['end']
  run?: Term['run']
  /** The time left at the last poll. */
  remainingMs: number
  ttlMs: number
  /**
   * True if the holder has made a regular renewal. Only then does an expiry suggest that the holder has failed. Other
   * leases can expire on purpose. For example, if a holder releases before its `minHoldMs` has passed, its client lets
   * the lease expire.
   */
  isRenewed: boolean
  isRevoked: boolean
  unrenewedMs?: number
}

export class KeyHistory {
  /** Undefined if the last poll did not list the key. */
  record: LeaseRecord | undefined
  seenMs = Number.NEGATIVE_INFINITY
  /** Oldest first. */
  terms: ObservedTerm[] = []
  #waiting: { readonly sinceMs: number; readonly seenMs: number } | undefined
  #changes: number | undefined

  get openTerms(): ObservedTerm[] {
    return this.terms.filter(({ end }) => end === undefined)
  }

  /** Since when callers have waited without a break. */
  get waitingSinceMs(): number | undefined {
    return this.#waiting?.sinceMs
  }

  /**
   * Updates the history with a record that was read at `atMs`. A slow listing can report on a key after a newer
   * `inspect` call has read the same key. In that case the listing's older result is ignored.
   */
  observe(record: LeaseRecord | undefined, atMs: number): void {
    if (atMs < this.seenMs) return
    // The health record of a set has no terms, so the history drops its key when it expires.
    const isLease = record?.state === 'held' && parseListProblem(record.key, record) === undefined
    const holders = isLease ? (record.holders ?? [record]) : []
    const tokens = new Set(holders.map(({ token }) => token))
    const open = new Map(this.openTerms.map((term) => [term.token, term]))
    const arrived = holders.filter(({ token }) => !open.has(token))
    const nextStartMs = record?.holders === undefined && arrived[0] ? atMs - arrived[0].heldMs : atMs
    for (const term of open.values()) if (!tokens.has(term.token)) term.end = this.#endOf(term, atMs, nextStartMs)

    if (record?.state === 'held') {
      const { ttlMs, changes } = record
      let unseen = Math.max(0, changes - (this.#changes ?? changes) - arrived.length)
      for (const { holder, token, heldMs, remainingMs } of holders) {
        const startMs = atMs - heldMs
        const facts = { remainingMs, ttlMs, isRenewed: false, isRevoked: false }
        const term = open.get(token) ?? this.#begin({ holder, token, startMs, unseen, end: undefined, ...facts })
        if (!open.has(token)) unseen = 0
        // Suppose that a holder releases before its `minHoldMs` has passed. Its client then extends the lease one last
        // time, and lets the lease expire. That extension must not count as a renewal. Usually the extension changes
        // the ttl, and the first condition excludes it. After very short work, the ttl can stay the same. The second
        // condition covers that case. `heldMs + remainingMs - ttlMs` is the time from the grant to the latest
        // extension. If that time is at most a quarter of the ttl, the extension came too early to be a renewal.
        term.isRenewed = term.ttlMs === ttlMs && heldMs + remainingMs - ttlMs > ttlMs / 4
        term.remainingMs = remainingMs
        term.isRevoked ||= record.revoked
        if (term.isRenewed && remainingMs < ttlMs * LATE_RENEWAL_TTL_FRACTION)
          term.unrenewedMs = Math.max(term.unrenewedMs ?? 0, ttlMs - remainingMs)
      }
      this.#changes = changes
    }
    this.#seeWaiters(record?.waiters ?? [], atMs)
    this.record = record
    this.seenMs = atMs
  }

  /** Notes each term's run. The store records only a schedule's last runs, and a timeline reaches back further. */
  attachRuns(runs: readonly RunStatus[]): void {
    for (const term of this.terms) term.run = findRunForTerm(term, runs)
  }

  /**
   * Adds a term, and removes any earlier term with the same token. Such a duplicate arises when a quorum omits a live
   * lease from one listing. The history ends the term by mistake, and the next listing shows the lease again.
   */
  #begin(term: ObservedTerm): ObservedTerm {
    this.terms = [...this.terms.filter(({ token }) => token !== term.token), term]
    const oldest = this.terms.length > TERMS_PER_KEY_MAX ? this.terms.findIndex(({ end }) => end !== undefined) : -1
    if (oldest >= 0) this.terms.splice(oldest, 1)
    return term
  }

  #endOf(term: ObservedTerm, atMs: number, nextStartMs: number): NonNullable<Term['end']> {
    const { seenMs } = this
    const goneMs = Math.max(seenMs, nextStartMs)
    const how = endingOf(term, atMs - seenMs)
    if (how === 'stopped-renewing' || how === 'expired')
      return { how, atMs: Math.min(seenMs + term.remainingMs, goneMs) }
    if (how === 'unknown') return { how, atMs: seenMs }
    // A queued caller gets the key at the moment of the release. So if callers were queued, this term ended when the
    // next term began. If no caller was queued, the release came at an unknown time between `seenMs` and `goneMs`. The
    // estimate is halfway between the two.
    const wasHandedOver = goneMs < atMs && (this.record?.waiters.length ?? 0) > 0
    return { how, atMs: wasHandedOver ? goneMs : (seenMs + goneMs) / 2 }
  }

  #seeWaiters(waiters: LeaseRecord['waiters'], atMs: number): void {
    if (waiters.length > 0) {
      const longestMs = waiters.reduce((longest, { waitedMs }) => Math.max(longest, waitedMs), 0)
      this.#waiting = { sinceMs: Math.min(this.#waiting?.sinceMs ?? atMs, atMs - longestMs), seenMs: atMs }
    } else if (atMs - (this.#waiting?.seenMs ?? atMs) >= BREAK_MS) this.#waiting = undefined
  }
}

/** The run of the term's holder that started closest to the term. It may be the one that the term already has. */
export function findRunForTerm(term: Term, runs: readonly RunStatus[]): Term['run'] {
  const distanceOf = ({ startMs }: Pick<RunStatus, 'startMs'>): number => Math.abs(startMs - term.startMs)
  let { run } = term
  for (const { holder, startMs, outcome } of runs) {
    const isCloser = distanceOf({ startMs }) <= (run === undefined ? SAME_START_MS : distanceOf(run))
    if (holder === term.holder && isCloser) run = { startMs, outcome }
  }
  return run
}

/** Whether the holder has renewed the lease, and its next renewal is not late. */
export const isBeingRenewed = ({ remainingMs, ttlMs, isRenewed, isRevoked }: ObservedTerm): boolean =>
  isRenewed && !isRevoked && remainingMs >= ttlMs * LATE_RENEWAL_TTL_FRACTION

/** Infers how a lease ended. `gapMs` is the time from the last poll that saw the lease to the poll that missed it. */
function endingOf({ remainingMs, ttlMs, isRenewed, isRevoked }: ObservedTerm, gapMs: number): LeaseEnding {
  if (isRevoked) return 'revoked'
  const isOverdue = remainingMs < ttlMs * OVERDUE_SHARE
  if (isOverdue && remainingMs <= gapMs + EXPIRY_ERROR_MS) return isRenewed ? 'stopped-renewing' : 'expired'
  return remainingMs > gapMs ? 'released' : 'unknown'
}

/** The histories of all keys. The keys are stored without the client's prefix. */
export class StoreHistory {
  readonly keys = new Map<string, KeyHistory>()

  /** Returns the latest record of a key. */
  readonly recordOf = (key: string): LeaseRecord | undefined => this.keys.get(key)?.record

  observe(key: string, record: LeaseRecord | undefined, atMs: number): void {
    if (record !== undefined && !this.keys.has(key)) this.keys.set(key, new KeyHistory())
    this.keys.get(key)?.observe(record, atMs)
  }

  /**
   * Call this after a complete listing of the store, with the time at which the listing began. It marks every key that
   * the listing omitted as free. It then drops the terms that ended more than `KEPT_MS` ago. If more than `TERMS_MAX`
   * terms remain, it also drops the terms that ended first.
   */
  finishListing(listed: ReadonlySet<string>, startMs: number): void {
    const ends: number[] = []
    let count = 0
    for (const [key, history] of this.keys) {
      if (history.record !== undefined && !listed.has(key)) history.observe(undefined, startMs)
      count += history.terms.length
      for (const { end } of history.terms) if (end !== undefined) ends.push(end.atMs)
    }
    const excess = Math.min(count - TERMS_MAX, ends.length)
    const cutMs = Math.max(startMs - KEPT_MS, excess > 0 ? (Float64Array.from(ends).sort()[excess - 1] as number) : 0)
    const isDropped = ({ end }: Term): boolean => end !== undefined && end.atMs <= cutMs
    for (const [key, history] of this.keys) {
      if (history.terms.some(isDropped)) history.terms = history.terms.filter((term) => !isDropped(term))
      if (history.terms.length === 0 && history.record === undefined) this.keys.delete(key)
    }
  }
}
