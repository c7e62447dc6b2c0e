// The loops and pauses that the application's features share.
import { setTimeout } from 'node:timers/promises'

/** Resolves after `ms`, or when the signal aborts. */
export const pause = (ms, signal) => setTimeout(ms, undefined, { signal }).catch(() => {})

/** Calls `work` until the process stops. An error is logged, as a request handler would. */
export async function repeat({ stopping, log }, job, work, pauseMs = 50) {
  while (!stopping.aborted) {
    await work().catch((error) => log('failed', { job, code: error.code, message: error.message }))
    await pause(pauseMs, stopping)
  }
}

/** Work that never settles and ignores its signal. */
export const hang = () => new Promise(() => {})
