// Protects the database during an outage or a warm-up of the cache: at most `maxFallbackLoads` loads run at once.

import { type StoreError, TooManyWaitersError } from '../../core/errors.js'
import { Fifo } from '../../core/fifo.js'
import { AsyncSlot } from '../async-slot.js'
import type { Time } from '../time.js'

const WAITING_MAX = 1_000
/** How long the limit applies after an outage or a loss of all entries, when nearly every read is a miss. */
const WARM_UP_MS = 10_000

export class LoadLimit {
  readonly #max: number
  readonly #time: Time
  readonly #waiting = new Fifo<() => void>()
  readonly #current = new AsyncSlot<{ running: boolean }>()
  #running = 0
  #warmAtMs = Number.NEGATIVE_INFINITY

  constructor(max: number, time: Time) {
    this.#max = max
    this.#time = time
  }

  /** Whether the caller runs inside a limited load. Waiting for another load could then deadlock on the limit. */
  get isInsideLoad(): boolean {
    return this.#running > 0 && this.#current.get()?.running === true
  }

  get isWarmingUp(): boolean {
    return this.#time.now() < this.#warmAtMs
  }

  warmUp(): void {
    this.#warmAtMs = this.#time.now() + WARM_UP_MS
  }

  /** Runs a load once a slot is free. `failure` is the error of the current outage; only then can a load be refused. */
  async run<Result>(name: string, failure: StoreError | undefined, load: () => Promise<Result>): Promise<Result> {
    if (this.#max === 0) return failure === undefined ? load() : Promise.reject(failure)
    if (failure !== undefined && this.#waiting.size >= WAITING_MAX) {
      const message = `${WAITING_MAX} loads already wait for their turn (maxFallbackLoads), because ${failure.message}`
      throw new TooManyWaitersError(name, WAITING_MAX, message)
    }
    if (this.#running < this.#max) this.#running++
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    const state = { running: true }
    try {
      return await this.#current.run(state, load)
    } finally {
      state.running = false
      const next = this.#waiting.shift()
      if (next === undefined) this.#running--
      else next()
    }
  }
}
