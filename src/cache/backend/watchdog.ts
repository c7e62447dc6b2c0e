// Fails calls that the store does not answer in time. One repeating timer serves all calls. A call's waiting time is
// measured by counting the timer's ticks, not by reading a clock. However long the event loop is blocked, only one tick
// passes. So a blocked event loop is not mistaken for an outage of the store.
import type { Clock, Timer } from '../../core/clock.js'
import { StoreError } from '../../core/errors.js'
import { Fifo, type FifoNode } from '../../core/fifo.js'

const TICKS_PER_TIMEOUT = 5
/**
 * In a burst, a call waits behind earlier calls. As long as the store keeps answering those calls, the timeout is
 * extended, up to `TIMEOUTS_IN_BURST * timeoutMs`.
 */
const TIMEOUTS_IN_BURST = 4

interface Call {
  readonly sentAtTick: number
  reject(error: unknown): void
}

export class TimeoutWatchdog {
  /** The number of timeouts since the store last answered a call, with a value or with an error. */
  timeoutsInARow = 0
  readonly #clock: Clock
  readonly #timeoutMs: number
  readonly #message: string
  readonly #calls = new Fifo<Call>()
  #timer: Timer | undefined
  #ticks = 0
  #oldest: Call | undefined
  #oldestSinceTick = 0

  /** The error message ends with `advice`, and refers to the timeout by the name `limit`. */
  constructor(clock: Clock, timeoutMs: number, advice: string | undefined, limit = 'storeTimeoutMs') {
    this.#message = `the cache's store did not respond within ${timeoutMs} ms (${limit})${advice ? `: ${advice}` : ''}`
    this.#clock = clock
    this.#timeoutMs = timeoutMs
  }

  watch<Answer>(answer: Promise<Answer>): Promise<Answer> {
    return new Promise((resolve, reject) => this.watchWithCallbacks(answer, resolve, reject))
  }

  /** Calls either `resolve` or `reject`, exactly once. */
  watchWithCallbacks<Answer>(
    answer: Promise<Answer>,
    resolve: (answer: Answer) => void,
    reject: (error: unknown) => void,
  ): void {
    const place = this.#calls.push({ sentAtTick: this.#ticks, reject })
    answer.then(
      (value) => this.#end(place) && resolve(value),
      (error) => this.#end(place) && reject(error),
    )
    if (this.#timer === undefined) this.#tick()
  }

  /** Returns false if the call has already timed out. */
  #end(place: FifoNode<Call>): boolean {
    if (!place.isQueued) return false
    this.timeoutsInARow = 0
    this.#calls.remove(place)
    return true
  }

  #tick(): void {
    this.#timer = undefined
    this.#ticks++
    const [oldest] = this.#calls
    if (oldest !== this.#oldest) this.#oldestSinceTick = this.#ticks
    this.#oldest = oldest
    if (oldest === undefined) return
    const isStuck = this.#ticks - this.#oldestSinceTick >= TICKS_PER_TIMEOUT
    if (isStuck || this.#ticks - oldest.sentAtTick > TICKS_PER_TIMEOUT * TIMEOUTS_IN_BURST) this.#failAll()
    else {
      this.#timer = this.#clock.setTimer(this.#timeoutMs / TICKS_PER_TIMEOUT, () => this.#tick())
      this.#timer.keepAlive(false) // the connection keeps the process alive while it waits for an answer
    }
  }

  #failAll(): void {
    this.timeoutsInARow++
    const error = new StoreError(this.#message, { outcome: 'unknown' })
    while (this.#calls.size > 0) this.#calls.shift()?.reject(error)
  }
}
