// Decides when collected calls are sent as a batch. In a web server, each request starts in its own callback of the
// event loop, so a batch that is sent in a microtask holds the calls of one request only. While a command is in flight,
// calls are therefore collected until the end of the turn. The benchmark `server` measures this case.
import type { Clock } from './clock.js'

export class FlushScheduler {
  readonly #clock: Clock
  readonly #sendCollected: () => void
  #commandsInFlight = 0
  #hasCollected = false

  constructor(clock: Clock, sendCollected: () => void) {
    this.#clock = clock
    this.#sendCollected = sendCollected
  }

  /** Notes that a call was collected. It is sent within this turn of the event loop. */
  scheduleFlush(): void {
    if (this.#hasCollected) return
    this.#hasCollected = true
    if (this.#commandsInFlight > 0 && this.#clock.soon !== undefined) this.#clock.soon(this.flush)
    else void Promise.resolve().then(this.flush)
  }

  onCommandSent(): void {
    this.#commandsInFlight++
  }

  /** The end of a command also flushes, because `soon` never calls back under the fake timers of a test runner. */
  readonly onCommandEnded = (): void => {
    this.#commandsInFlight--
    this.flush()
  }

  /** Sends the collected calls immediately, if there are any. */
  readonly flush = (): void => {
    if (!this.#hasCollected) return
    this.#hasCollected = false
    this.#sendCollected()
  }
}
