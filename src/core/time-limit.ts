// Stops waiting for work that may never settle, such as a function of the application.
import type { Clock } from './clock.js'

export interface TimeLimit {
  /** How long to wait. Default: only `signal` ends the wait. */
  readonly ms?: number
  readonly timedOut?: () => unknown
  /** Ends the wait early, with the signal's reason. */
  readonly signal?: AbortSignal
  readonly keepAlive?: boolean
}

/**
 * Settles like `work`, or rejects when `ms` have passed or `signal` aborts. In both cases the signal passed to `work`
 * aborts too.
 */
export async function withTimeLimit<T>(
  clock: Pick<Clock, 'setTimer'>,
  { ms, timedOut, signal, keepAlive = true }: TimeLimit,
  work: (signal: AbortSignal) => PromiseLike<T>,
): Promise<T> {
  signal?.throwIfAborted()

  const controller = new AbortController()
  const forwardAbort = (): void => controller.abort(signal?.reason)
  const timer = ms === undefined ? undefined : clock.setTimer(ms, () => controller.abort(timedOut?.()))
  if (!keepAlive) timer?.keepAlive(false)
  signal?.addEventListener('abort', forwardAbort)

  try {
    return await new Promise<T>((resolve, reject) => {
      controller.signal.addEventListener('abort', () => reject(controller.signal.reason))
      work(controller.signal).then(resolve, reject)
    })
  } finally {
    timer?.cancel()
    signal?.removeEventListener('abort', forwardAbort)
  }
}

/** Settles like `pending`, or resolves with undefined after `ms`. The work behind `pending` continues. */
export function waitAtMost<T>(clock: Pick<Clock, 'setTimer'>, ms: number, pending: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const timer = clock.setTimer(ms, () => resolve(undefined))
    void pending.then(resolve, reject).then(() => timer.cancel())
  })
}
