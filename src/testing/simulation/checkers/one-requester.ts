// Checks that a process asks the store for a key with one claim at a time. The callers of a process wait in a local
// queue, and only the caller at the front sends requests. Once a process has sent an acquire with a new claim, it must
// send no more acquires with the previous claim.
import type { History, Served, Violation } from '../history.js'

export function oneRequester({ facts }: History): Violation | undefined {
  /** The first and the last acquire that was sent for each claim. The map key is `<process> <key> <claim>`. */
  const first = new Map<string, Served>()
  const last = new Map<string, Served>()
  for (const fact of facts) {
    if (fact.is !== 'served' || fact.verb !== 'acquire' || fact.copy || fact.told === true) continue
    const name = `${fact.process} ${fact.key} ${fact.claim}`
    if (fact.sent <= (first.get(name)?.sent ?? Number.POSITIVE_INFINITY)) first.set(name, fact)
    if (fact.sent >= (last.get(name)?.sent ?? 0)) last.set(name, fact)
  }
  const newest = new Map<string, Served>()
  for (const [name, begin] of [...first].sort(([, a], [, b]) => a.sent - b.sent)) {
    const stage = `${begin.process} ${begin.key}`
    const before = newest.get(stage)
    if (before !== undefined && before.sent > begin.sent)
      return {
        guarantee: 'G8',
        what: `${begin.process} asks for ${begin.key} with two claims at a time`,
        first: begin,
        second: before,
      }
    const end = last.get(name)
    if (end !== undefined) newest.set(stage, end)
  }
  return undefined
}
