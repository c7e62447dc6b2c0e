// Measures elapsed time with the monotonic clock and the wall clock together. Either clock alone can report too little:
// the monotonic clock stops while the machine sleeps, and the wall clock can be set back. A holder would then go on
// working after its lease has expired (G5). Using both clocks has a price: setting the wall clock forward ends leases
// early.
import type { Clock } from './clock.js'

/**
 * If the two clocks disagree by at most this much, the difference is noise: the clocks are read one after the other,
 * and the wall clock counts in whole ms.
 */
const TOLERANCE_MS = 2

/** The time of one client. It advances with whichever clock has advanced more, and never goes back. */
export class Timeline {
  readonly #clock: Clock
  #wallMs: number
  /** The wall clock minus the monotonic clock, as measured at the start or after the latest jump of the wall clock. */
  #gapMs: number
  /** The sum of the wall clock's forward jumps. It jumps when it is set forward or the machine wakes from sleep. */
  #extraMs = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#wallMs = clock.wallMs()
    this.#gapMs = this.#wallMs - clock.monoMs()
  }

  /** The total time that the monotonic clock, and therefore the platform's timers, have missed. */
  get skippedMs(): number {
    return this.#extraMs
  }

  /** The time of day at the latest call of `now`. */
  get wallMs(): number {
    return this.#wallMs
  }

  now(): number {
    const monoMs = this.#clock.monoMs()
    this.#wallMs = this.#clock.wallMs()
    const steppedMs = this.#wallMs - monoMs - this.#gapMs
    if (steppedMs > TOLERANCE_MS || steppedMs < -TOLERANCE_MS) return this.#readAgain()
    return monoMs + this.#extraMs
  }

  /**
   * If the process pauses between reading the two clocks, the wall clock seems to have jumped. So both are read again,
   * and only this second result is used.
   */
  #readAgain(): number {
    const monoMs = this.#clock.monoMs()
    const gapMs = this.#clock.wallMs() - monoMs
    const steppedMs = gapMs - this.#gapMs
    if (steppedMs > TOLERANCE_MS) this.#extraMs += steppedMs
    if (steppedMs > TOLERANCE_MS || steppedMs < -TOLERANCE_MS) this.#gapMs = gapMs
    return monoMs + this.#extraMs
  }
}
