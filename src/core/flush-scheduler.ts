// Concurrent calls are buffered, and then sent to the database as one command. `FlushScheduler` decides when:
//
// - If no command is in flight, the buffer is flushed in a microtask.
// - Otherwise it is flushed at the end of this turn of the event loop. A web server starts each request in a separate
//   callback, so a microtask would batch the calls of one request only. The `server` benchmark measures this case.
//
// Several buffers can share a scheduler, so that the commands of one make the others collect their calls too.
import type { Clock } from './clock.js'

/** `RESOLVED.then(…)` queues a microtask. In Node, it takes less than half the time of `queueMicrotask`. */
const RESOLVED = Promise.resolve()

export class FlushScheduler {
  readonly #clock: Clock
  #commandsInFlight = 0
  #senders: (() => void)[] = []

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Call this after buffering a call. `sendBuffer` must be the same function for all calls of a buffer. */
  scheduleFlush(sendBuffer: () => void): void {
    if (this.#senders.includes(sendBuffer)) return
    if (this.#senders.push(sendBuffer) > 1) return
    if (this.#commandsInFlight > 0 && this.#clock.soon !== undefined) this.#clock.soon(this.flush)
    else void RESOLVED.then(this.flush)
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
    const senders = this.#senders
    if (senders.length === 0) return
    this.#senders = []
    for (const sendBuffer of senders) sendBuffer()
  }
}
