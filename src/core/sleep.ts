// Waits on an injected clock, so that tests control the time.
import type { Clock } from './clock.js'

export interface SleepOptions {
  /** Ends the sleep early. The promise still resolves, so check the signal afterwards. */
  readonly signal?: AbortSignal | undefined
  readonly keepAlive?: boolean
}

export function sleep(clock: Pick<Clock, 'setTimer'>, ms: number, options: SleepOptions = {}): Promise<void> {
  const { signal, keepAlive = true } = options
  if (signal?.aborted === true) return Promise.resolve()
  return new Promise((resolve) => {
    const wake = (): void => {
      timer.cancel()
      signal?.removeEventListener('abort', wake)
      resolve()
    }
    const timer = clock.setTimer(ms, wake)
    if (!keepAlive) timer.keepAlive(false)
    signal?.addEventListener('abort', wake)
  })
}
