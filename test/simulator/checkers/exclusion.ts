// Checks mutual exclusion: the store never grants a key while, by its own clock, another claim still holds it.
import type { History, Violation } from '../history.js'
import { findInHistory, isGrant } from './store-view.js'

export function exclusion({ facts }: History): Violation | undefined {
  return findInHistory(facts, (fact, view) => {
    if (fact.is !== 'served' || !isGrant(fact)) return undefined
    const holder = view.validLeaseAt(fact.key, fact.storeMs)
    if (holder === undefined || holder.claim === fact.claim || holder.claim === fact.replaces) return undefined
    return {
      guarantee: 'G1',
      what: `${fact.key} is granted to ${fact.process} while ${holder.process} holds it for another ${Math.round(holder.untilMs - fact.storeMs)} ms`,
      first: holder.extended,
      second: fact,
    }
  })
}
