// G2: each new holder gets a higher token. A renewal, or an acquire repeated by the holder, never changes the token
// (G3).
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
    const biggest = view.highestToken(fact.key)
    if (isRepeat || biggest === undefined || token > biggest.token) return undefined
    // In a local handover, the process starts to use the new token and tells the store afterwards. The history records
    // the store's confirmation as a grant, which repeats that token.
    if (biggest.fact.is === 'succeeds' && biggest.fact.claim === fact.claim && token === biggest.token) return undefined
    return {
      guarantee: 'G2',
      what: `token ${token} is granted after ${biggest.token}`,
      first: biggest.fact,
      second: fact,
    }
  })
}
