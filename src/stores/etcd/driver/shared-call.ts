// Concurrent operations often need the result of the same request, such as a login, so they share one call (single
// flight). The call has its own timeout. When a caller's deadline passes, that caller stops waiting, and the call
// continues for the others.

import type { Clock } from '../../../core/clock.js'
import type { StoreError } from '../../../core/errors.js'
import type { Deadline } from './deadline.js'

export class SharedCall<Value> {
  value: Value | undefined
  /** The call has failed or a caller has waited too long for it, so later callers must start a new one. */
  hasFailed = false
  readonly #promise: Promise<Value>

  constructor(promise: Promise<Value>) {
    this.#promise = promise
    promise.then(
      (value) => {
        this.value = value
        this.hasFailed = false
      },
      () => {
        this.hasFailed = true
      },
    )
  }

  waitUntil(
    { deadlineMonoMs, failOverAfterMs, signal }: Deadline,
    clock: Clock,
    timeoutError: () => StoreError,
  ): Promise<Value> {
    return new Promise((resolve, reject) => {
      const stopWaiting = () => {
        if (signal?.aborted !== true) this.hasFailed = true
        cleanUp()
        reject(timeoutError())
      }
      const deadlineTimer = clock.setTimer(Math.max(0, deadlineMonoMs - clock.monoMs()), stopWaiting)
      // After a failover, later callers must not join this call, which is still waiting for the slow endpoint.
      const failOverTimer =
        failOverAfterMs === undefined ? undefined : clock.setTimer(failOverAfterMs, () => (this.hasFailed = true))
      const cleanUp = () => {
        failOverTimer?.cancel()
        deadlineTimer.cancel()
        signal?.removeEventListener('abort', stopWaiting)
      }

      signal?.addEventListener('abort', stopWaiting, { once: true })
      this.#promise.finally(cleanUp).then(resolve, reject)
    })
  }
}
