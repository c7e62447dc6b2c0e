// Checks the fence (G7). A fence must refuse a write whose token is lower than the last admitted token. It must also
// refuse an equal token that comes from another claim.
//
// The simulated holders write to two copies of their data, called registers. Only one register has a fence. The
// register without a fence is a control: former holders are expected to overwrite newer data in it. If that never
// happens in a series of runs, then the fence had nothing to refuse, and those runs have not tested it.
import type { Fact, History, Violation } from '../history.js'

type Wrote = Extract<Fact, { is: 'wrote' }>

export function fence({ facts }: History): Violation | undefined {
  const last = new Map<string, Wrote>()
  for (const fact of facts) {
    if (fact.is !== 'wrote' || fact.register !== 'fenced') continue
    const before = last.get(fact.key)
    if (fact.admitted) {
      if (before !== undefined && isStale(fact, before))
        return {
          guarantee: 'G7',
          what: `a write with token ${fact.token} landed over one with token ${before.token}`,
          first: before,
          second: fact,
        }
      last.set(fact.key, fact)
    } else if (before === undefined || !isStale(fact, before)) {
      return {
        guarantee: 'G7',
        what: `a write with token ${fact.token} was refused for no reason`,
        first: before,
        second: fact,
      }
    }
  }
  return undefined
}

const isStale = (fact: Wrote, before: Wrote) =>
  fact.token < before.token || (fact.token === before.token && fact.claim !== before.claim)
