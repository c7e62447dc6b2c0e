// Checks that `lease.signal` aborts in time. In a running process, it aborts before the lease can expire at the store.
// After the process was frozen or its machine slept, the signal aborts when the client next reads the clock.
import type { Fact, History, Violation } from '../history.js'
import { findInHistory, type TrackedLease } from './store-view.js'

/**
 * The client reads its clocks periodically to notice a missed deadline. This is the longest interval between two
 * readings, plus slack for a clock that runs slow.
 */
const clockCheckIntervalMs = ({ marginMs }: HoldsFact) => Math.min(250, marginMs / 2) * 1.2 + 20

type HoldsFact = Extract<Fact, { is: 'holds' }>

export function signals({ facts, allows }: History): Violation | undefined {
  if (allows.twoBelieve === true) return undefined

  /** By claim, the holders that listen to their signal, until it aborts (`told`) or their work ends (`worked`). */
  const listeningHolders = new Map<string, HoldsFact>()
  // Detached leases have no signal to abort.
  const detachedClaims = new Set<string>()
  const frozenUntilMs = new Map<string, number>()

  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'fault' && (fact.fault === 'pause' || fact.fault === 'sleep'))
      frozenUntilMs.set(fact.process, Math.max(frozenUntilMs.get(fact.process) ?? 0, fact.untilMs ?? 0))
    if (fact.is === 'fault' && fact.fault === 'crash')
      for (const [claim, { process }] of listeningHolders) if (process === fact.process) listeningHolders.delete(claim)
    // Frozen processes resume when the faults stop.
    if (fact.is === 'phase')
      for (const [process, untilMs] of frozenUntilMs) frozenUntilMs.set(process, Math.min(untilMs, fact.atMs))

    if (fact.is === 'passed') detachedClaims.add(fact.claim)
    if (fact.is === 'holds' && fact.listens && !detachedClaims.has(fact.claim)) listeningHolders.set(fact.claim, fact)
    if (fact.is === 'told' || fact.is === 'worked') listeningHolders.delete(fact.claim)

    for (const holder of listeningHolders.values()) {
      const lease = view.latestLeaseForClaim(holder.key, holder.claim)
      const noticeableAtMs = Math.max(findLeaseEndMs(holder.claim, lease), frozenUntilMs.get(holder.process) ?? 0)
      const abortDeadlineMs = noticeableAtMs + clockCheckIntervalMs(holder)
      if (fact.atMs > abortDeadlineMs)
        return {
          guarantee: 'G5',
          what: `${holder.process} got no abort although its lease on ${holder.key} (token ${holder.token}) had ended`,
          first: lease?.ended ?? lease?.extended,
          second: fact,
        }
    }
    return undefined
  })
}

function findLeaseEndMs(claim: string, latestLease: TrackedLease | undefined): number {
  if (latestLease === undefined) return 0
  const isTakenOver = latestLease.claim !== claim
  if (isTakenOver) return latestLease.since.atMs
  return latestLease.ended?.atMs ?? latestLease.untilMs
}
