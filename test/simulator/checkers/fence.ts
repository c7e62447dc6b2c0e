// Checks fencing. A fence must refuse a write whose token is lower than the last admitted token. It must also refuse an
// equal token that comes from another claim.
//
// The simulated holders write to two copies of their data, called registers. Only one register has a fence. The
// register without a fence is a control: former holders are expected to overwrite newer data in it. If that never
// happens in a series of runs, then the fence had nothing to refuse, and those runs have not tested it.
import type { Fact, History, Violation } from '../history.js'

type WriteFact = Extract<Fact, { is: 'wrote' }>

export function fence({ facts }: History): Violation | undefined {
  const lastAdmittedByKey = new Map<string, WriteFact>()
  for (const fact of facts) {
    if (fact.is !== 'wrote' || fact.register !== 'fenced') continue
    const lastAdmitted = lastAdmittedByKey.get(fact.key)
    if (fact.admitted) {
      if (lastAdmitted !== undefined && isStale(fact, lastAdmitted))
        return {
          guarantee: 'G7',
          what: `a write with token ${fact.token} landed over one with token ${lastAdmitted.token}`,
          first: lastAdmitted,
          second: fact,
        }
      lastAdmittedByKey.set(fact.key, fact)
    } else if (lastAdmitted === undefined || !isStale(fact, lastAdmitted)) {
      return {
        guarantee: 'G7',
        what: `a write with token ${fact.token} was refused for no reason`,
        first: lastAdmitted,
        second: fact,
      }
    }
  }
  return undefined
}

const isStale = (fact: WriteFact, lastAdmitted: WriteFact) =>
  fact.token < lastAdmitted.token || (fact.token === lastAdmitted.token && fact.claim !== lastAdmitted.claim)
