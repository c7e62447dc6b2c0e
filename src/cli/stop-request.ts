// One request to stop can arrive as two signals: Ctrl-C or a service manager signals the whole process group, and
// `npm start` or `npx` passes its own copy on.

/** Signals within this time of the first one belong to the same request. */
export const DUPLICATE_SIGNAL_WINDOW_MS = 1_000

/** A second request ends the process, as if there were no handler. */
export function onStopRequest(stop: () => void): void {
  const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const
  const restoreDefault = (): void => {
    for (const signal of signals) process.off(signal, listener)
  }
  const listener = (): void => {
    setTimeout(restoreDefault, DUPLICATE_SIGNAL_WINDOW_MS).unref()
    stop()
  }
  for (const signal of signals) process.on(signal, listener)
}
