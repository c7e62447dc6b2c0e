// Concurrent calls are buffered, and then sent to the database as one command. `FlushScheduler` decides when:
//
// - If no command is in flight, the buffer is flushed in a microtask.
// - Otherwise it is flushed at the end of this turn of the event loop. A web server starts each request in a separate
//   callback, so a microtask would batch the calls of one request only. The `server` benchmark measures this case.
import type { Clock } from './clock.js'

export class FlushScheduler {
  readonly #clock: Clock
  readonly #sendBatch: () => void
  #commandsInFlight = 0
  #hasBufferedCalls = false

  constructor(clock: Clock, sendBatch: () => void) {
    this.#clock = clock
    this.#sendBatch = sendBatch
  }

  /** Call this after buffering a call. */
  scheduleFlush(): void {
    if (this.#hasBufferedCalls) return
    this.#hasBufferedCalls = true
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

  readonly flush = (): void => {
    if (!this.#hasBufferedCalls) return
    this.#hasBufferedCalls = false
    this.#sendBatch()
  }
}
