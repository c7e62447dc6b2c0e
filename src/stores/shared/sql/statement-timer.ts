// The timeout of a statement that has to get a connection from a pool first.
import type { Clock, Timer } from '../../../core/clock.js'

export class StatementTimer {
  readonly #clock: Clock
  readonly #hasSpare: boolean
  #limitMs: number
  readonly #timeoutMs: number
  #sinceMonoMs: number
  #timer: Timer

  /** `Call` describes the two limits. `onTimeout` gets the limit that has passed. */
  constructor(clock: Clock, timeoutMs: number, spareMs: number, onTimeout: (limitMs: number) => void) {
    this.#clock = clock
    this.#hasSpare = spareMs > 0
    this.#timeoutMs = timeoutMs
    this.#limitMs = timeoutMs + spareMs
    this.#sinceMonoMs = this.#hasSpare ? clock.monoMs() : 0
    // The timer is extended when it fires, so that a quick statement sets only one.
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
