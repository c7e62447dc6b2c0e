// Ensures that the servers, connections and files that a subject opens are closed again, even if it fails.
import type { Defer } from './benchmark.js'

/** Runs the work, then its cleanups in reverse order. Rejects with the first error. */
export async function withCleanups<Value>(work: (defer: Defer) => Promise<Value>): Promise<Value> {
  const cleanups: (() => unknown)[] = []
  const [outcome] = await Promise.allSettled([work((cleanup) => void cleanups.push(cleanup))])
  const errors = outcome.status === 'rejected' ? [outcome.reason] : []

  for (const cleanup of cleanups.reverse()) {
    try {
      await cleanup()
    } catch (error) {
      errors.push(error)
    }
  }

  if (outcome.status === 'rejected' || errors.length > 0) throw errors[0]
  return outcome.value
}
