// Lets concurrent callers share one run of a function.

/**
 * Wraps `run`. While `run` is in progress, further calls get the same promise. Once that promise has settled, the next
 * call starts `run` again.
 */
export function singleFlight<T>(run: () => Promise<T>): () => Promise<T> {
  let running: Promise<T> | undefined
  return () => {
    running ??= run().finally(() => {
      running = undefined
    })
    return running
  }
}
