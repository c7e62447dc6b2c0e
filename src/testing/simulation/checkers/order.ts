// Local order: the callers of one process get a key in the order in which they asked for it (G8).
import type { Fact, History, Violation } from '../history.js'

type Asked = Extract<Fact, { is: 'asked' }>

/**
 * When a caller's `waitMs` is over, the caller leaves the queue at once. The client then inspects the key, and only
 * afterwards throws LeaseHeldError. This is the longest time that the inspection may take.
 */
const INSPECT_MS = 250

function hasGivenUp(asked: Asked, facts: readonly Fact[], atMs: number): boolean {
  const end = facts.find(
    (fact) =>
      (fact.is === 'settled' && fact.call === asked.call) ||
      (fact.is === 'fault' && fact.fault === 'crash' && fact.process === asked.process),
  )
  const endsSoon = end !== undefined && end.atMs - atMs <= INSPECT_MS
  if (end?.is !== 'settled') return endsSoon
  if (end.waitedMs === undefined) return false
  // The history does not record when the caller left the queue. There are two ways to estimate that time, and both can
  // fail: `waitedMs` is too long if the process's clock runs fast, and `endsSoon` is wrong if the process was frozen.
  // The caller has given up if either estimate says so.
  return endsSoon || asked.atMs + end.waitedMs - jumpedForwardMs(asked, facts, atMs) <= atMs
}

/** A client counts a forward jump of its wall clock as time that it has waited, although no time has passed. */
function jumpedForwardMs(asked: Asked, facts: readonly Fact[], untilMs: number): number {
  let sumMs = 0
  for (const fact of facts) {
    if (fact.is !== 'fault' || fact.process !== asked.process) continue
    if (fact.atMs >= asked.atMs && fact.atMs <= untilMs) sumMs += Math.max(0, fact.steppedMs ?? 0)
  }
  return sumMs
}

export function order({ facts }: History): Violation | undefined {
  const queues = new Map<string, Asked[]>()
  for (const fact of facts) {
    if (fact.is !== 'asked' && fact.is !== 'holds' && fact.is !== 'settled') continue
    const name = `${fact.process} ${fact.key}`
    const queue = queues.get(name) ?? []
    if (fact.is === 'asked') {
      // Callers of `coalesce` share one request for the key, so they have no place of their own in the queue.
      if (fact.waits && fact.program !== 'coalesce') queues.set(name, [...queue, fact])
      continue
    }
    const place = queue.findIndex(({ call }) => call === fact.call)
    if (place < 0) continue
    const earlier = fact.is === 'holds' ? queue.slice(0, place) : []
    const before = earlier.find((asked) => !hasGivenUp(asked, facts, fact.atMs))
    if (fact.is === 'holds' && before !== undefined)
      return {
        guarantee: 'G8',
        what: `${fact.call} got ${fact.key} before ${before.call}, which asked first`,
        first: before,
        second: fact,
      }
    queues.set(name, queue.toSpliced(place, 1))
  }
  return undefined
}
