// The timeout of a statement that has to get a connection from a pool first.
import type { Clock, Timer } from '../../../core/clock.js'

export class StatementTimer {
  readonly #clock: Clock
  readonly #hasSpare: boolean
  #limitMs: number
  readonly #timeoutMs: number
  #sinceMonoMs: number
  #timer: Timer

  /**
   * `spareMs` is extra time for getting a connection. If it is 0, the wait for a connection and the statement share one
   * `timeoutMs`. Otherwise the wait may take `timeoutMs + spareMs`, and the statement then gets a full `timeoutMs`.
   * `onTimeout` receives the time limit that was exceeded.
   */
  constructor(clock: Clock, timeoutMs: number, spareMs: number, onTimeout: (limitMs: number) => void) {
    this.#clock = clock
    this.#hasSpare = spareMs > 0
    this.#timeoutMs = timeoutMs
    this.#limitMs = timeoutMs + spareMs
    this.#sinceMonoMs = this.#hasSpare ? clock.monoMs() : 0
    // `connected` moves the deadline but leaves the timer alone, so that a quick statement needs just one timer. If the
    // timer fires before the deadline, `check` sets another timer.
    const check = (): void => {
      const leftMs = this.#hasSpare ? this.#sinceMonoMs + this.#limitMs - clock.monoMs() : 0
      if (leftMs > 0) this.#timer = clock.setTimer(Math.min(leftMs, timeoutMs), check)
      else onTimeout(this.#limitMs)
    }
    this.#timer = clock.setTimer(timeoutMs, check)
  }

  /** The statement has got its connection. */
  markConnected(): void {
    if (!this.#hasSpare) return
    this.#sinceMonoMs = this.#clock.monoMs()
    this.#limitMs = this.#timeoutMs
  }

  cancel(): void {
    this.#timer.cancel()
  }
}
