// Checks that nothing fails in the background, and that nothing is left at the end of a run: every call has ended, the
// queues are empty, no timer keeps a process alive, and `close()` resolves.
import type { History, Violation } from '../history.js'

export function quiet({ facts }: History): Violation | undefined {
  for (const fact of facts) {
    if (fact.is === 'failure') return { guarantee: 'G9', what: fact.about, first: undefined, second: fact }
    if (fact.is === 'left')
      return { guarantee: fact.guarantee, what: `in the end: ${fact.about}`, first: undefined, second: fact }
  }
  return undefined
}
