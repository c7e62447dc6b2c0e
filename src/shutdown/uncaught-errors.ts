// Keeps an uncaught error from ending the process while the shutdown waits for jobs. The shutdown itself causes such
// errors, because it aborts the work under leases, and rejects waiting calls.
import type { NodeProcess } from './signals.js'

/** `unhandledRejection` would miss a top-level `await`, and the `error` event of an aborted child process. */
const EVENT = 'uncaughtException'

/** Prevents an endless loop: if stderr is closed, each report causes another uncaught error. */
const REPORTS_MAX = 10

export async function surviveUncaughtErrors(
  process: NodeProcess,
  report: (error: unknown) => void,
  work: () => Promise<void>,
): Promise<void> {
  // A program with its own listener decides itself whether to exit, and with which code.
  if (process.listenerCount(EVENT) > 0) return await work()

  let errorCount = 0
  const listener = (error: unknown): void => {
    if (++errorCount <= REPORTS_MAX) report(error)
  }

  process.prependListener(EVENT, listener)
  try {
    await work()
  } finally {
    // Otherwise an `exit` listener that throws would keep the process alive.
    process.removeListener(EVENT, listener)
  }
}
