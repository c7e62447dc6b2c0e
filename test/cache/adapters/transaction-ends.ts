// Records what an adapter reports to the cache.
import type { AmbientTransactions } from '../../../src/cache/index.js'

/** `ends` gets the first `isCommitted` of each transaction, once its invalidations have been sent. */
export function recordTransactionEnds(adapter: AmbientTransactions): {
  ambientTransactions: AmbientTransactions
  ends: boolean[]
} {
  const ends: boolean[] = []
  const onEnd: AmbientTransactions['onEnd'] = (transaction, end) => {
    let ending: Promise<void> | undefined
    adapter.onEnd(transaction, (isCommitted) => {
      ending ??= end(isCommitted).then(() => void ends.push(isCommitted))
      return ending
    })
  }
  return { ambientTransactions: { current: adapter.current, onEnd }, ends }
}
