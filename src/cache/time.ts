// The clock and timers of one cache, and the intervals that bound how long a `clear` can go unnoticed.
import type { Clock, Timer } from '../core/clock.js'
import { Timeline } from '../core/timeline.js'

/**
 * How long a process relies on the store's status: the current epochs (generations of entries, which `clear` replaces)
 * and the number of the last invalidation message. This counts from the request rather than the reply, because a
 * process that was paused in between would otherwise treat an old reply as new.
 */
export const STATUS_TRUST_MS = 800
export const STATUS_REFRESH_MS = STATUS_TRUST_MS / 2
/** How long `clear` waits, so that no process still trusts the old epoch. */
export const CLEAR_PROPAGATION_MS = 1_000

export class CacheTime {
  readonly clock: Clock
  readonly #timeline: Timeline
  #lastNowMs: number

  constructor(clock: Clock) {
    this.clock = clock
    this.#timeline = new Timeline(clock)
    this.#lastNowMs = this.#timeline.now()
  }

  /** Never goes back, and counts the time that the machine was suspended. */
  now(): number {
    this.#lastNowMs = this.#timeline.now()
    return this.#lastNowMs
  }

  /**
   * A faster `now` for hits in memory: it usually reads only the wall clock, and not the monotonic clock too. The
   * result can be up to 1 ms later than the result of `now`.
   */
  roughNow(): number {
    return (this.clock.wallMs() === this.#timeline.wallMs ? this.#lastNowMs : this.now()) + 1
  }

  setBackgroundTimer(delayMs: number, run: () => void): Timer {
    const timer = this.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
