// The time and the timers of one cache.
import type { Clock, Timer } from '../core/clock.js'
import { Timeline } from '../core/timeline.js'

/**
 * How long a process relies on the store's status (its epochs and last message number) without asking again. The time
 * counts from the request and not from the answer, because the process may have paused in between.
 */
export const TRUST_MS = 800
export const REFRESH_MS = TRUST_MS / 2
/** How long `clear` waits, so that no process still trusts the old epoch. */
export const CLEAR_MS = 1_000

export class Time {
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

  /** Up to 1 ms ahead of `now`. Usually reads one clock instead of two, which speeds up hits in memory. */
  roughNow(): number {
    return (this.clock.wallMs() === this.#timeline.wallMs ? this.#lastMs : this.now()) + 1
  }

  /** Sets a timer that does not keep the process alive. */
  inBackground(delayMs: number, run: () => void): Timer {
    const timer = this.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
