// Checks that a holder stops in time (G5). Whenever a process reads `lease.held` as true, the lease must still be valid
// in the store. Otherwise the store could grant the key again, and there would be two holders at once. The rule also
// applies after a process has frozen or its machine has slept. It assumes that the margin covers the drift of the
// clocks.
import type { Fact, History, Violation } from '../history.js'
import { findInHistory } from './store-view.js'

export function deadlines({ facts, allows }: History): Violation | undefined {
  if (allows.twoBelieve === true) return undefined
  /** The claims for which a process has read `lease.held` as false. Such a lease must never be held again. */
  const over = new Map<string, Fact>()
  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'looked' && !fact.held) over.set(fact.claim, fact)
    if (fact.is !== 'looked' || !fact.held) return undefined
    const lost = over.get(fact.claim)
    if (lost !== undefined)
      return { guarantee: 'G5', what: `a lease on ${fact.key} that was lost is held again`, first: lost, second: fact }
    const hold = view.latestLeaseForClaim(fact.key, fact.claim)
    if (hold?.claim === fact.claim && hold.ended === undefined && fact.atMs < hold.untilMs) return undefined
    const since =
      hold?.claim === fact.claim
        ? `it expired ${Math.round(fact.atMs - hold.untilMs)} ms ago`
        : `the store has given the key to ${hold?.process}`
    return {
      guarantee: 'G5',
      what: `${fact.process} considers itself the holder of ${fact.key}, but ${since}`,
      first: hold?.ended ?? hold?.extended,
      second: fact,
    }
  })
}
