// The timeout of a pooled statement, which has two phases: waiting for a connection, and running.
import type { Clock, Timer } from '../../../core/clock.js'

export class StatementTimer {
  readonly #clock: Clock
  readonly #hasSeparatePhases: boolean
  #phaseLimitMs: number
  readonly #timeoutMs: number
  #phaseStartMonoMs: number
  #timer: Timer

  /**
   * `spareMs` is extra time for getting a connection. If it is 0, the wait for a connection and the statement share one
   * `timeoutMs`. Otherwise the wait may take `timeoutMs + spareMs`, and the statement then gets a full `timeoutMs`.
   */
  constructor(clock: Clock, timeoutMs: number, spareMs: number, onTimeout: (limitMs: number) => void) {
    this.#clock = clock
    this.#hasSeparatePhases = spareMs > 0
    this.#timeoutMs = timeoutMs
    this.#phaseLimitMs = timeoutMs + spareMs
    this.#phaseStartMonoMs = this.#hasSeparatePhases ? clock.monoMs() : 0

    // `markConnected` moves the deadline but leaves the timer alone, so that a quick statement needs just one timer. A
    // timer that fires before the deadline is therefore set again.
    const checkDeadline = (): void => {
      const remainingMs = this.#hasSeparatePhases ? this.#phaseStartMonoMs + this.#phaseLimitMs - clock.monoMs() : 0
      if (remainingMs > 0) this.#timer = clock.setTimer(Math.min(remainingMs, timeoutMs), checkDeadline)
      else onTimeout(this.#phaseLimitMs)
    }
    this.#timer = clock.setTimer(timeoutMs, checkDeadline)
  }

  markConnected(): void {
    if (!this.#hasSeparatePhases) return
    this.#phaseStartMonoMs = this.#clock.monoMs()
    this.#phaseLimitMs = this.#timeoutMs
  }

  cancel(): void {
    this.#timer.cancel()
  }
}
