// Spreads the schedules of a client that are due at the same time over several turns of the event loop. In one turn,
// the checks of a thousand schedules would hold up the application and the renewals of its leases.

import type { Alarms } from '../../core/alarms.js'
import { sleep } from '../../core/sleep.js'

const WAKES_PER_TURN = 10

export class WakeUpThrottle {
  readonly #alarms: Alarms
  /** The scheduled time whose wake-ups are being counted. The first ten pass without a timer. */
  #time: number | undefined
  #count = 0
  /** Resolves in the latest turn that was given out. */
  #turn = Promise.resolve()

  constructor(alarms: Alarms) {
    this.#alarms = alarms
  }

  /** Resolves when a schedule that is due at `time` may go on, or when the signal aborts. */
  waitForSlot(time: number, signal: AbortSignal): Promise<void> {
    if (time !== this.#time) {
      this.#time = time
      this.#count = 0
      this.#turn = Promise.resolve()
    } else if (++this.#count % WAKES_PER_TURN === 0) this.#turn = this.#turn.then(() => sleep(this.#alarms, 0))
    return new Promise((resolve) => {
      signal.addEventListener('abort', () => resolve())
      void this.#turn.then(resolve)
    })
  }
}
