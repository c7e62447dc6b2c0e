// A call whose result several operations need, such as a login. The call has its own timeout, and each caller has its
// own deadline. When a caller's deadline passes, that caller stops waiting, and the call continues for the others.

import type { Clock } from '../../../core/clock.js'
import type { StoreError } from '../../../core/errors.js'
import type { Deadline } from './deadline.js'

export class SharedCall<Value> {
  /** The result, once the call has succeeded. */
  value: Value | undefined
  /** The call has failed or a caller has waited too long for it, so later callers must start a new one. */
  hasFailed = false
  readonly #work: Promise<Value>

  constructor(work: Promise<Value>) {
    this.#work = work
    work.then(
      (value) => {
        this.value = value
        this.hasFailed = false
      },
      () => {
        this.hasFailed = true
      },
    )
  }

  /** Waits for the result. Rejects with `timeoutError()` at the caller's deadline or when its signal aborts. */
  waitUntil(
    { deadlineMonoMs: untilMonoMs, failOverAfterMs: overdueMs, signal }: Deadline,
    clock: Clock,
    timeoutError: () => StoreError,
  ): Promise<Value> {
    return new Promise((resolve, reject) => {
      const end = () => {
        if (signal?.aborted !== true) this.hasFailed = true
        done()
        reject(timeoutError())
      }
      const timer = clock.setTimer(Math.max(0, untilMonoMs - clock.monoMs()), end)
      const overdue = overdueMs === undefined ? undefined : clock.setTimer(overdueMs, () => (this.hasFailed = true))
      const done = () => {
        overdue?.cancel()
        timer.cancel()
        signal?.removeEventListener('abort', end)
      }
      signal?.addEventListener('abort', end, { once: true })
      this.#work.finally(done).then(resolve, reject)
    })
  }
}
