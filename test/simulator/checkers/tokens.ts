// Checks that each new holder gets a higher fencing token, and that a holder that repeats its acquire keeps its token.
import type { History, Violation } from '../history.js'
import { findInHistory, isGrant } from './store-view.js'

export function tokens({ facts }: History): Violation | undefined {
  return findInHistory(facts, (fact, view) => {
    if (fact.is !== 'served' || !isGrant(fact)) return undefined

    const { token } = fact.answer as { token: number }
    const holder = view.validLeaseAt(fact.key, fact.storeMs)
    const isRepeat = holder?.claim === fact.claim
    if (isRepeat && token !== holder.token)
      return {
        guarantee: 'G3',
        what: `a repeated acquire changed token ${holder.token} to ${token}`,
        first: holder.since,
        second: fact,
      }

    const highest = view.highestToken(fact.key)
    if (isRepeat || highest === undefined || token > highest.token) return undefined
    // In a local handover, the process starts to use the new token and tells the store afterwards. The history records
    // the store's confirmation as a grant, which repeats that token.
    if (highest.fact.is === 'succeeds' && highest.fact.claim === fact.claim && token === highest.token) return undefined
    return {
      guarantee: 'G2',
      what: `token ${token} is granted after ${highest.token}`,
      first: highest.fact,
      second: fact,
    }
  })
}
