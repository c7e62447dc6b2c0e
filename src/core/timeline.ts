// A holder must stop working before its lease expires, but either clock alone can underestimate the elapsed time: the
// monotonic clock stops while the machine sleeps, and the wall clock can be set back. `Timeline` is therefore the
// monotonic clock plus all forward jumps of the wall clock. The price is that such a jump can end leases early.
import type { Clock } from './clock.js'

/**
 * If the two clocks disagree by at most this much, the difference is noise: the clocks are read one after the other,
 * and the wall clock counts in whole ms.
 */
const TOLERANCE_MS = 2

export class Timeline {
  readonly #clock: Clock
  #wallMs: number
  /** The wall clock minus the monotonic clock, as measured at the start or after the latest jump of the wall clock. */
  #wallOffsetMs: number
  /** The sum of the wall clock's forward jumps. It jumps when it is set forward or the machine wakes from sleep. */
  #skippedMs = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#wallMs = clock.wallMs()
    this.#wallOffsetMs = this.#wallMs - clock.monoMs()
  }

  /** The total time that the monotonic clock, and therefore the platform's timers, have missed. */
  get skippedMs(): number {
    return this.#skippedMs
  }

  /** The time of day at the latest call of `now`. */
  get wallMs(): number {
    return this.#wallMs
  }

  now(): number {
    const monoMs = this.#clock.monoMs()
    this.#wallMs = this.#clock.wallMs()
    const jumpMs = this.#wallMs - monoMs - this.#wallOffsetMs
    if (jumpMs > TOLERANCE_MS || jumpMs < -TOLERANCE_MS) return this.#confirmJumpAndRead()
    return monoMs + this.#skippedMs
  }

  /**
   * If the process pauses between reading the two clocks, the wall clock seems to have jumped. So both are read again,
   * and only this second result is used.
   */
  #confirmJumpAndRead(): number {
    const monoMs = this.#clock.monoMs()
    const wallOffsetMs = this.#clock.wallMs() - monoMs
    const jumpMs = wallOffsetMs - this.#wallOffsetMs
    if (jumpMs > TOLERANCE_MS) this.#skippedMs += jumpMs
    if (jumpMs > TOLERANCE_MS || jumpMs < -TOLERANCE_MS) this.#wallOffsetMs = wallOffsetMs
    return monoMs + this.#skippedMs
  }
}
