// Checks that expiry is final. The store renews or releases only an unexpired lease, and never renews a revoked one.
// The client sends no renewal for a lease that it already considers ended.
import type { History, Violation } from '../history.js'
import { findInHistory, isAnswer } from './store-view.js'

export function expiry({ facts }: History): Violation | undefined {
  const releasedClaims = new Set<string>()
  return findInHistory(facts, (fact, view) => {
    if (fact.is === 'renewed-late')
      return { guarantee: 'G4', what: 'a renewal is sent for a lease that has ended', first: undefined, second: fact }

    if (fact.is !== 'served') return undefined
    const isRenewal = fact.verb === 'renew' && isAnswer(fact, 'renewed')
    const isRelease = fact.verb === 'release' && isAnswer(fact, 'released')
    if (!isRenewal && !isRelease) return undefined

    const holder = view.validLeaseAt(fact.key, fact.storeMs)
    const isEntitled = holder?.claim === fact.claim && !(isRenewal && holder.revoked)
    // A repeated release also answers `released`, although the claim does not hold the key. That is no violation.
    const isRepeatedRelease =
      isRelease &&
      (releasedClaims.has(fact.claim) || view.requestThatEndedClaim(fact.key, fact.claim, fact.storeMs) !== undefined)
    if (isRelease) releasedClaims.add(fact.claim)
    if (isEntitled || isRepeatedRelease) return undefined

    return {
      guarantee: 'G4',
      what: `a claim that does not hold is ${isRenewal ? 'renewed' : 'released'}`,
      first: view.latestLease(fact.key)?.ended ?? view.latestLease(fact.key)?.extended,
      second: fact,
    }
  })
}
