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
   * The wait for a connection may take `timeoutMs + spareMs`. If `spareMs` is above 0, `timeoutMs` starts anew once the
   * statement has a connection. `onTimeout` gets the time limit that was exceeded.
   */
  constructor(clock: Clock, timeoutMs: number, spareMs: number, onTimeout: (limitMs: number) => void) {
    this.#clock = clock
    this.#hasSpare = spareMs > 0
    this.#timeoutMs = timeoutMs
    this.#limitMs = timeoutMs + spareMs
    this.#sinceMonoMs = this.#hasSpare ? clock.monoMs() : 0
    // The timer is extended only when it fires, not in `connected`. So a quick statement sets just one timer.
    const check = (): void => {
      const leftMs = this.#hasSpare ? this.#sinceMonoMs + this.#limitMs - clock.monoMs() : 0
      if (leftMs > 0) this.#timer = clock.setTimer(Math.min(leftMs, timeoutMs), check)
      else onTimeout(this.#limitMs)
    }
    this.#timer = clock.setTimer(timeoutMs, check)
  }

  /** The statement has got its connection. */
  connected(): void {
    if (!this.#hasSpare) return
    this.#sinceMonoMs = this.#clock.monoMs()
    this.#limitMs = this.#timeoutMs
  }

  cancel(): void {
    this.#timer.cancel()
  }
}
