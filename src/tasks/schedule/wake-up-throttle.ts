// If a thousand schedules that are due at the same time all woke in one turn of the event loop, they would hold up the
// application and the renewals of its leases. So they wake in batches, with a zero-delay timer between batches.

import type { Alarms } from '../../core/alarms.js'
import { sleep } from '../../core/sleep.js'

const BATCH_SIZE = 10

export class WakeUpThrottle {
  readonly #alarms: Alarms
  /** The scheduled time whose wake-ups are being counted. Its first batch passes without a timer. */
  #dueTime: number | undefined
  #wakeUpIndex = 0
  /** Resolves when the batch that is being filled may wake. */
  #batchReady = Promise.resolve()

  constructor(alarms: Alarms) {
    this.#alarms = alarms
  }

  /** Resolves when a schedule that is due at `time` may go on, or when the signal aborts. */
  waitForSlot(time: number, signal: AbortSignal): Promise<void> {
    if (time !== this.#dueTime) {
      this.#dueTime = time
      this.#wakeUpIndex = 0
      this.#batchReady = Promise.resolve()
    } else {
      this.#wakeUpIndex++
      const startsNewBatch = this.#wakeUpIndex % BATCH_SIZE === 0
      if (startsNewBatch) this.#batchReady = this.#batchReady.then(() => sleep(this.#alarms, 0))
    }

    return new Promise((resolve) => {
      signal.addEventListener('abort', () => resolve())
      void this.#batchReady.then(resolve)
    })
  }
}
