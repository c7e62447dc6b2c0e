// Checks that the outcome of the work reaches the caller. A call ends with the result or error of its work, or
// with a LeaseLostError that carries that result or error. If the client notices before the release that the lease was
// lost, the call must report the loss. Callers of `coalesce` share one run of the work. A caller must never get the
// result of a run that had already begun when the caller called `coalesce`.
import type { Fact, History, Violation } from '../history.js'

type Worked = Extract<Fact, { is: 'worked' }>
type Settled = Extract<Fact, { is: 'settled' }>
type Asked = Extract<Fact, { is: 'asked' }>

export function outcomes({ facts }: History): Violation | undefined {
  const requestByCall = new Map<string, { fact: Asked; index: number }>()
  const workStartIndexByCall = new Map<string, number>()
  const workByCall = new Map<string, Worked>()

  for (const [index, fact] of facts.entries()) {
    if (fact.is === 'asked') requestByCall.set(fact.call, { fact, index })
    if (fact.is === 'holds') workStartIndexByCall.set(fact.call, index)
    if (fact.is === 'worked') workByCall.set(fact.call, fact)
    if (fact.is !== 'settled') continue

    const request = requestByCall.get(fact.call)
    // For example, `returned t1.A1.3` names the call whose work ran. The outcome is empty if the caller got none.
    const [verb, workCall = ''] = fact.outcome.split(' ')
    const work = workByCall.get(workCall)
    const violation = (what: string): Violation => ({
      guarantee: 'G10',
      what,
      first: work ?? workByCall.get(fact.call) ?? request?.fact,
      second: fact,
    })

    const wrongOutcome = describeWrongOutcome(fact, verb, workCall, work, request?.fact)
    if (wrongOutcome !== undefined) return violation(wrongOutcome)

    if (request?.fact.program === 'coalesce') {
      const isStale = (workStartIndexByCall.get(workCall) ?? Number.POSITIVE_INFINITY) < request.index
      if (isStale) return violation(`${fact.call} was given the result of ${workCall}, which had begun before it asked`)
    } else {
      const isOutcomeLost = workCall === '' && workByCall.has(fact.call) && fact.ending !== 'aborted'
      if (isOutcomeLost) return violation(`the work of ${fact.call} has ended, but its outcome was lost`)
    }
  }
  return undefined
}

function describeWrongOutcome(
  { call, ending, outcome }: Settled,
  verb: string | undefined,
  workCall: string,
  work: Worked | undefined,
  request: Asked | undefined,
): string | undefined {
  if (ending === 'strange') return `${call} ended with an unexpected error: ${outcome}`
  if (workCall === '') return undefined
  if (work === undefined) return `${call} ended with the outcome of ${workCall}, which has not ended`
  if (request?.program !== 'coalesce' && workCall !== call) return `${call} ended with the outcome of ${workCall}`
  if ((verb === 'threw') !== work.threw) return `${call} says ${outcome}, but the work did not`

  // Only `hold` and `tryHold` must report a lost lease. A caller of `acquire` has to check the lease itself.
  const mustReportLoss = request?.program === 'hold' || request?.program === 'tryHold'
  if (mustReportLoss && work.lost !== '' && ending !== 'lost')
    return `${call} kept quiet that its lease was lost: ${work.lost}`
  return undefined
}
