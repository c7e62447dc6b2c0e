// Wraps an ORM adapter, to record for each transaction whether the adapter reported a commit or a rollback.
import type { AmbientTransactions } from '../../../src/cache/index.js'

/** `ends` receives the first reported `isCommitted` of each transaction, once its invalidations have been sent. */
export function recordTransactionEnds(adapter: AmbientTransactions): {
  ambientTransactions: AmbientTransactions
  ends: boolean[]
} {
  const ends: boolean[] = []
  const onEnd: AmbientTransactions['onEnd'] = (transaction, end) => {
    let firstEnd: Promise<void> | undefined
    adapter.onEnd(transaction, (isCommitted) => {
      firstEnd ??= end(isCommitted).then(() => void ends.push(isCommitted))
      return firstEnd
    })
  }
  return { ambientTransactions: { current: adapter.current, onEnd }, ends }
}
