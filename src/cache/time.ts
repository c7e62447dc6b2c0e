// The time and the timers of one cache.
import type { Clock, Timer } from '../core/clock.js'
import { Timeline } from '../core/timeline.js'

/**
 * A process asks the store for the current epochs and for the number of the last invalidation message. The process
 * relies on the answer until `TRUST_MS` after it sent the request. Counting from the arrival of the answer would be
 * unsafe: a process that was paused in between would treat an old answer as new.
 */
export const STATUS_TRUST_MS = 800
export const STATUS_REFRESH_MS = STATUS_TRUST_MS / 2
/** How long `clear` waits, so that no process still trusts the old epoch. */
export const CLEAR_PROPAGATION_MS = 1_000

export class CacheTime {
  readonly clock: Clock
  readonly #timeline: Timeline
  #lastMs: number

  constructor(clock: Clock) {
    this.clock = clock
    this.#timeline = new Timeline(clock)
    this.#lastMs = this.#timeline.now()
  }

  /** Never goes back, and counts the time that the machine was suspended. */
  now(): number {
    this.#lastMs = this.#timeline.now()
    return this.#lastMs
  }

  /**
   * A faster `now` for hits in memory: it usually reads only the wall clock, and not the monotonic clock too. The
   * result can be up to 1 ms later than the result of `now`.
   */
  roughNow(): number {
    return (this.clock.wallMs() === this.#timeline.wallMs ? this.#lastMs : this.now()) + 1
  }

  /** Sets a timer that does not keep the process alive. */
  setBackgroundTimer(delayMs: number, run: () => void): Timer {
    const timer = this.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
