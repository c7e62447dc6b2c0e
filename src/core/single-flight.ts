// Lets concurrent callers share one run of a function.

/** A caller that joins a run gets its result, whatever its own arguments are. */
export function singleFlight<Args extends unknown[], T>(
  run: (...args: Args) => Promise<T>,
): (...args: Args) => Promise<T> {
  let running: Promise<T> | undefined
  return (...args) => {
    running ??= run(...args).finally(() => {
      running = undefined
    })
    return running
  }
}
