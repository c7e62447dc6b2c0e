// Checks that a holder stops in time. Whenever a process reads `lease.held` as true (a `looked` fact), the lease must
// still be valid in the store. Otherwise the store could grant the key again, and there would be two holders at once.
// The rule also applies after a process has frozen or its machine has slept. It assumes that the clocks drift by less
// than the margin by which a holder stops early.
import type { Fact, History, Violation } from '../history.js'
import { findInHistory } from './store-view.js'

export function deadlines({ facts, allows }: History): Violation | undefined {
  if (allows.twoBelieve === true) return undefined

  /** The claims for which a process has read `lease.held` as false. Such a lease must never be held again. */
  const lossByClaim = new Map<string, Fact>()
  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'looked' && !fact.held) lossByClaim.set(fact.claim, fact)
    if (fact.is !== 'looked' || !fact.held) return undefined

    const earlierLoss = lossByClaim.get(fact.claim)
    if (earlierLoss !== undefined)
      return {
        guarantee: 'G5',
        what: `a lease on ${fact.key} that was lost is held again`,
        first: earlierLoss,
        second: fact,
      }

    const lease = view.latestLeaseForClaim(fact.key, fact.claim)
    if (lease?.claim === fact.claim && lease.ended === undefined && fact.atMs < lease.untilMs) return undefined
    const reason =
      lease?.claim === fact.claim
        ? `it expired ${Math.round(fact.atMs - lease.untilMs)} ms ago`
        : `the store has given the key to ${lease?.process}`
    return {
      guarantee: 'G5',
      what: `${fact.process} considers itself the holder of ${fact.key}, but ${reason}`,
      first: lease?.ended ?? lease?.extended,
      second: fact,
    }
  })
}
