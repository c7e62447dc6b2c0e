// Checks that no lease is left behind without a caller that uses it (G6). A claim that has ended is never granted
// again. After the faults have stopped, an abandoned claim holds its key only until the client has withdrawn the claim.
//
// In two cases, an abandoned lease may stay until it expires. The first is that the network duplicated a request, and
// the duplicate granted or extended the lease. The second is that the process cannot withdraw the claim, for example
// because the process crashed or its `close()` timed out.
import { getOrInsert } from '../../../core/maps.js'
import type { Fact, History, Violation } from '../history.js'
import { findInHistory, isGrant, type StoreView, type TrackedLease } from './store-view.js'

/**
 * How long background withdrawals may go on after the faults have stopped: the longest pause between two attempts, plus
 * one call, plus some slack.
 */
export const WITHDRAWAL_SETTLE_MS = 8_000

export function orphans({ facts, allows }: History): Violation | undefined {
  const wanted = wantedUntil(facts)
  const excused = excusedProcesses(facts)
  const healedMs = facts.find((fact) => fact.is === 'phase' && fact.phase === 'liveness')?.atMs ?? 0

  /**
   * `open` has the unfinished calls of each process and key, and `newest` has the claim that the process used last.
   * While a call is unfinished, the process may still be trying to acquire the key with that claim. The claim then does
   * not count as abandoned.
   */
  const open = new Map<string, Set<string>>()
  const newest = new Map<string, string>()
  const known = new Set<string>()
  const reportedRevoked = new Set<string>()
  const acquiringUntil = new Map<string, number>()
  const isAcquiring = ({ process, key, claim }: TrackedLease) =>
    newest.get(`${process} ${key}`) === claim && (open.get(`${process} ${key}`)?.size ?? 0) > 0

  const judge = (hold: TrackedLease | undefined, endMs: number, second: Fact): Violation | undefined => {
    if (hold === undefined || hold.byCopy || excused.has(hold.process) || allows.ghostsStay === true) return undefined
    // A grant whose reply has not reached the waiting caller yet is not an orphan, unless the store has told the caller
    // that it was revoked. The caller then switches to a new claim, and the old claim must be withdrawn.
    if (!wanted.has(hold.claim) && isAcquiring(hold) && !reportedRevoked.has(hold.claim)) return undefined
    const fromMs = Math.max(
      healedMs,
      wanted.get(hold.claim) ?? Math.max(hold.extended.atMs, acquiringUntil.get(hold.claim) ?? 0),
    )
    if (endMs - fromMs <= WITHDRAWAL_SETTLE_MS) return undefined
    return {
      guarantee: 'G6',
      what: `an abandoned claim of ${hold.process} holds ${hold.key} for ${Math.round(endMs - fromMs)} ms`,
      first: hold.extended,
      second,
    }
  }

  const ends = new Map<string, TrackedLease>()
  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'asked') getOrInsert(open, `${fact.process} ${fact.key}`, () => new Set()).add(fact.call)
    if (fact.is === 'settled') {
      const name = `${fact.process} ${fact.key}`
      open.get(name)?.delete(fact.call)
      if (open.get(name)?.size === 0) acquiringUntil.set(newest.get(name) ?? '', fact.atMs)
    }
    // Only a claim's first acquire counts. Otherwise a delayed repeat would make an old claim the newest again.
    if (fact.is === 'served' && fact.verb === 'acquire' && !known.has(fact.claim)) {
      known.add(fact.claim)
      const name = `${fact.process} ${fact.key}`
      const before = newest.get(name)
      if (before !== undefined && before !== fact.claim) acquiringUntil.set(before, fact.atMs)
      newest.set(name, fact.claim)
    }
    if (fact.is === 'phase' && fact.phase === 'end') return lastHolds(ends, view, fact, judge)
    if (fact.is !== 'served') return undefined
    if (fact.answer && 'because' in fact.answer && fact.answer.because === 'revoked') reportedRevoked.add(fact.claim)
    if (isGrant(fact)) {
      const end = view.requestThatEndedClaim(fact.key, fact.claim, fact.storeMs)
      if (end !== undefined)
        return { guarantee: 'G6', what: 'a claim that was ended is granted again', first: end, second: fact }
    }
    const hold = view.latestLease(fact.key)
    if (hold === undefined) return undefined
    ends.set(fact.key, hold)
    // After the faults have stopped, the store's clock equals the simulation's time, so `untilMs` and `atMs` can be
    // compared.
    return hold.ended === undefined ? judge(hold, Math.min(hold.untilMs, fact.atMs), fact) : undefined
  })
}

function lastHolds(
  holds: ReadonlyMap<string, TrackedLease>,
  view: StoreView,
  end: Fact,
  judge: (hold: TrackedLease | undefined, endMs: number, second: Fact) => Violation | undefined,
): Violation | undefined {
  for (const key of holds.keys()) {
    const hold = view.latestLease(key)
    const found = hold?.ended === undefined ? judge(hold, Math.min(hold?.untilMs ?? 0, end.atMs), end) : undefined
    if (found !== undefined) return found
  }
  return undefined
}

/**
 * Returns the time at which each claim stopped being used. That is when its call has ended and its `minHoldMs` has
 * passed.
 */
function wantedUntil(facts: readonly Fact[]): Map<string, number> {
  const until = new Map<string, number>()
  const least = new Map<string, number>()
  const claimOf = new Map<string, string>()
  for (const fact of facts) {
    // After `detach()`, the lease belongs to another process, so the process that acquired it must not withdraw it.
    if (fact.is === 'passed') least.set(fact.claim, Number.POSITIVE_INFINITY)
    // The factor 1.5 allows for a process whose clock runs slow.
    if (fact.is === 'holds')
      least.set(fact.claim, Math.max(least.get(fact.claim) ?? 0, fact.atMs + fact.minHoldMs * 1.5))
    if (fact.is === 'holds') {
      until.set(fact.claim, Number.POSITIVE_INFINITY)
      claimOf.set(fact.call, fact.claim)
    }
    if (fact.is === 'worked') until.set(fact.claim, Math.max(fact.atMs, least.get(fact.claim) ?? 0))
    // After the work, the call waits for its release, at worst until the timeout. The claim is in use until the call
    // ends.
    const claim = fact.is === 'settled' ? claimOf.get(fact.call) : undefined
    if (claim !== undefined) until.set(claim, Math.max(fact.atMs, until.get(claim) ?? 0))
    if (fact.is === 'passed') until.set(fact.claim, Number.POSITIVE_INFINITY)
  }
  return until
}

function excusedProcesses(facts: readonly Fact[]): Set<string> {
  const excused = new Set<string>()
  for (const fact of facts) {
    // The fault `step` changes the wall clock of a process. If the clock jumps forward, the process considers its
    // leases expired, and sees no need to withdraw them. But the store still keeps those leases.
    const isGone = fact.is === 'fault' && (fact.fault === 'crash' || fact.fault === 'step')
    const hasGivenUp = fact.is === 'event' && fact.type === 'withdrawal-failed'
    const ranOut = fact.is === 'closed' && fact.about !== 'drained'
    if ((isGone || hasGivenUp || ranOut) && 'process' in fact) excused.add(fact.process)
  }
  return excused
}
