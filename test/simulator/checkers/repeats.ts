// Checks that a retry after a lost reply is safe: if the holder repeats its acquire, the acquire succeeds.
import type { History, Violation } from '../history.js'
import { findInHistory, isAnswer } from './store-view.js'

export function repeats({ facts }: History): Violation | undefined {
  return findInHistory(facts, (fact, view) => {
    if (fact.is !== 'served' || fact.verb !== 'acquire' || isAnswer(fact, 'granted')) return undefined
    const holder = view.validLeaseAt(fact.key, fact.storeMs)
    if (holder?.claim !== fact.claim || holder.revoked) return undefined
    return {
      guarantee: 'G3',
      what: 'the claim that holds is refused when it asks again',
      first: holder.extended,
      second: fact,
    }
  })
}
