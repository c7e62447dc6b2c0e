// G7: a fence refuses a token below the last admitted token, and the same token from another claim. Each write also
// goes to a plain register, which has no fence and is the negative control. A batch of simulation runs has tested the
// fence only if a former holder has overwritten newer data in the plain register.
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
