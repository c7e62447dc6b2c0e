// Checks the fence (G7). A fence must refuse a write whose token is lower than the last admitted token. It must also
// refuse an equal token that comes from another claim. The simulation sends each write to two registers: one with a
// fence, and a plain one without. The plain register shows whether the fence had anything to refuse. If no former
// holder overwrites newer data there in a batch of runs, that batch has not tested the fence.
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
