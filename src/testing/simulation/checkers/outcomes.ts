// Checks that the outcome of the work reaches the caller (G10). A call ends with the result or error of its work, or
// with a LeaseLostError that carries that result or error. If the client notices before the release that the lease was
// lost, the call must report the loss. Callers of `coalesce` share one run of the work. A caller must never get the
// result of a run that had already begun when the caller called `coalesce`.
import type { Fact, History, Violation } from '../history.js'

type Worked = Extract<Fact, { is: 'worked' }>
type Settled = Extract<Fact, { is: 'settled' }>
type Asked = Extract<Fact, { is: 'asked' }>

export function outcomes({ facts }: History): Violation | undefined {
  const asked = new Map<string, { fact: Asked; place: number }>()
  const began = new Map<string, number>()
  const worked = new Map<string, Worked>()
  for (const [place, fact] of facts.entries()) {
    if (fact.is === 'asked') asked.set(fact.call, { fact, place })
    else if (fact.is === 'holds') began.set(fact.call, place)
    else if (fact.is === 'worked') worked.set(fact.call, fact)
    else if (fact.is === 'settled') {
      const ask = asked.get(fact.call)
      const [how, name = ''] = fact.outcome.split(' ')
      const work = worked.get(name)
      const what =
        faultOf(fact, how, name, work, ask?.fact) ??
        (ask?.fact.program === 'coalesce' && (began.get(name) ?? Number.POSITIVE_INFINITY) < ask.place
          ? `${fact.call} was given the result of ${name}, which had begun before it asked`
          : undefined) ??
        (ask?.fact.program !== 'coalesce' && name === '' && worked.has(fact.call) && fact.ending !== 'aborted'
          ? `the work of ${fact.call} has ended, but its outcome was lost`
          : undefined)
      if (what !== undefined)
        return { guarantee: 'G10', what, first: work ?? worked.get(fact.call) ?? ask?.fact, second: fact }
    }
  }
  return undefined
}

function faultOf(
  { call, ending, outcome }: Settled,
  how: string | undefined,
  name: string,
  work: Worked | undefined,
  ask: Asked | undefined,
): string | undefined {
  if (ending === 'strange') return `${call} ended with an unexpected error: ${outcome}`
  if (name === '') return undefined
  if (work === undefined) return `${call} ended with the outcome of ${name}, which has not ended`
  if (ask?.program !== 'coalesce' && name !== call) return `${call} ended with the outcome of ${name}`
  if ((how === 'threw') !== work.threw) return `${call} says ${outcome}, but the work did not`
  // Only `hold` and `tryHold` must report a lost lease. A caller of `acquire` has to check the lease itself.
  const isScope = ask?.program === 'hold' || ask?.program === 'tryHold'
  if (isScope && work.lost !== '' && ending !== 'lost')
    return `${call} kept quiet that its lease was lost: ${work.lost}`
  return undefined
}
