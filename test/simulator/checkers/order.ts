// Checks that the callers of one process get a key first in, first out. It rebuilds each process's queue from the
// history: a call joins when it starts (`asked`), and leaves when it gets the lease (`holds`) or ends (`settled`).
import type { Fact, History, Violation } from '../history.js'

type AskedFact = Extract<Fact, { is: 'asked' }>

/**
 * When its `waitMs` has passed, a caller leaves the queue immediately. The client then inspects the key before it
 * throws LeaseHeldError, and the process may freeze or crash meanwhile. So the end of the call does not show when the
 * caller left. The length of its wait does, once it is converted from the clocks of its process to true time.
 */
function hasGivenUp(asked: AskedFact, facts: readonly Fact[], atMs: number): boolean {
  const waitedMs = findWaitedMs(asked, facts)
  if (waitedMs === undefined) return false
  const trueWaitedMs = (waitedMs - jumpedForwardMs(asked, facts, atMs)) / (asked.clockRate ?? 1)
  return asked.atMs + trueWaitedMs <= atMs
}

/** Returns the wait that the call's LeaseHeldError reported, or its whole `waitMs` if its process crashed first. */
function findWaitedMs(asked: AskedFact, facts: readonly Fact[]): number | undefined {
  for (const fact of facts) {
    if (fact.is === 'settled' && fact.call === asked.call) return fact.waitedMs
    if (fact.is === 'fault' && fact.fault === 'crash' && fact.process === asked.process) return asked.waitMs
  }
  return undefined
}

/** A client counts a forward jump of its wall clock as time that it has waited, although no time has passed. */
function jumpedForwardMs(asked: AskedFact, facts: readonly Fact[], untilMs: number): number {
  let sumMs = 0
  for (const fact of facts) {
    if (fact.is !== 'fault' || fact.process !== asked.process) continue
    if (fact.atMs >= asked.atMs && fact.atMs <= untilMs) sumMs += Math.max(0, fact.steppedMs ?? 0)
  }
  return sumMs
}

export function order({ facts }: History): Violation | undefined {
  const queues = new Map<string, AskedFact[]>()
  for (const fact of facts) {
    if (fact.is !== 'asked' && fact.is !== 'holds' && fact.is !== 'settled') continue
    const processAndKey = `${fact.process} ${fact.key}`
    const queue = queues.get(processAndKey) ?? []
    if (fact.is === 'asked') {
      // Callers of `coalesce` share one request for the key, so they have no place of their own in the queue.
      if (fact.waits && fact.program !== 'coalesce') queues.set(processAndKey, [...queue, fact])
      continue
    }

    const position = queue.findIndex(({ call }) => call === fact.call)
    if (position < 0) continue

    const callsAhead = fact.is === 'holds' ? queue.slice(0, position) : []
    const overtaken = callsAhead.find((asked) => !hasGivenUp(asked, facts, fact.atMs))
    if (fact.is === 'holds' && overtaken !== undefined)
      return {
        guarantee: 'G8',
        what: `${fact.call} got ${fact.key} before ${overtaken.call}, which asked first`,
        first: overtaken,
        second: fact,
      }
    queues.set(processAndKey, queue.toSpliced(position, 1))
  }
  return undefined
}
