// Lets concurrent callers share one run of a function.

/** Returns a function that joins the current call of `run`, or starts one. A result or error is not remembered. */
export function singleFlight<T>(run: () => Promise<T>): () => Promise<T> {
  let running: Promise<T> | undefined
  return () => {
    running ??= run().finally(() => {
      running = undefined
    })
    return running
  }
}
