// Protects the database: of the loads that loads.ts limits, at most `maxFallbackLoads` run at once. Each running load
// occupies a slot. A loader may itself read from the cache and cause a nested load. The nested load needs no additional
// slot.

import { type StoreError, TooManyWaitersError } from '../../core/errors.js'
import { Fifo } from '../../core/fifo.js'
import { AsyncSlot } from '../async-slot.js'
import type { Time } from '../time.js'

const WAITING_MAX = 1_000
/** The length of the warm-up: the time after an outage or a loss of all entries, when nearly every read is a miss. */
const WARM_UP_MS = 10_000
/** A follower whose step takes this long is probably waiting behind loads for a connection of the pool. */
const STARVED_MS = 2_000
/** A follower that needs even longer is held up by something else. */
const ROOM_MS = 10_000
/** The share of the slots that stays in use meanwhile. By default, that leaves two connections of a pool of ten. */
const ROOM_SHARE = 0.4

/** A load stops waiting for a slot when `timeoutMs` is over or when `hurried` resolves. */
export interface WaitLimit {
  readonly timeoutMs: number
  timeoutError(): Error
  /**
   * Resolves when a load that occupies a slot needs the result of the waiting load. Each load would then wait for the
   * other. To prevent that deadlock, the waiting load starts at once, even above the limit.
   */
  readonly hurried?: Promise<void> | undefined
}

export class LoadLimit {
  readonly #max: number
  readonly #time: Time
  readonly #waiting = new Fifo<() => void>()
  readonly #current = new AsyncSlot<{ running: boolean }>()
  #running = 0
  #warmAtMs = Number.NEGATIVE_INFINITY
  #roomUntilMs = Number.NEGATIVE_INFINITY

  constructor(max: number, time: Time) {
    this.#max = max
    this.#time = time
  }

  /**
   * Whether the caller runs inside a load that occupies a slot. That load keeps its slot until the caller is done. If
   * the caller waited for a second slot, it could deadlock.
   */
  get isInsideLoad(): boolean {
    return this.#running > 0 && this.#current.get()?.running === true
  }

  get isWarmingUp(): boolean {
    return this.#time.now() < this.#warmAtMs
  }

  get isMakingRoom(): boolean {
    return this.#time.now() < this.#roomUntilMs
  }

  /** Runs a step of a follower. If it is slow, fewer loads run until the next step has had time to begin. */
  async withPriority<Result>(step: () => Promise<Result>): Promise<Result> {
    let isStarved = false
    const timer = this.#time.inBackground(STARVED_MS, () => {
      isStarved = true
      this.#roomUntilMs = this.#time.now() + ROOM_MS
    })
    try {
      return await step()
    } finally {
      timer.cancel()
      if (isStarved) this.#roomUntilMs = this.#time.now() + STARVED_MS
    }
  }

  warmUp(): void {
    this.#warmAtMs = this.#time.now() + WARM_UP_MS
  }

  /**
   * Runs a load once a slot is free. `failure` is set during an outage of the store. During an outage, the call rejects
   * at once if the limit is 0 or the queue is full.
   */
  async run<Result>(
    name: string,
    failure: StoreError | undefined,
    load: () => Promise<Result>,
    limit: WaitLimit,
  ): Promise<Result> {
    if (this.#max === 0) return failure === undefined ? load() : Promise.reject(failure)
    if (this.isInsideLoad) return load()
    if (failure !== undefined && this.#waiting.size >= WAITING_MAX) {
      const message = `${WAITING_MAX} loads are already queued (maxFallbackLoads), because ${failure.message}`
      throw new TooManyWaitersError(name, WAITING_MAX, message)
    }
    this.#admit()
    if (this.#running < this.#slots) this.#running++
    else await this.#wait(limit)
    const state = { running: true }
    try {
      return await this.#current.run(state, load)
    } finally {
      state.running = false
      this.#running--
      this.#admit()
    }
  }

  get #slots(): number {
    return this.isMakingRoom ? Math.ceil(this.#max * ROOM_SHARE) : this.#max
  }

  #admit(): void {
    while (this.#waiting.size > 0 && this.#running < this.#slots) this.#waiting.first?.()
  }

  /** Waits in the queue. When the promise resolves, `#running` already includes the caller's load. */
  #wait({ timeoutMs, timeoutError, hurried }: WaitLimit): Promise<void> {
    return new Promise((resolve, reject) => {
      const admit = (): void => {
        if (!place.isQueued) return
        this.#waiting.remove(place)
        timer.cancel()
        this.#running++
        resolve()
      }
      const place = this.#waiting.push(admit)
      const timer = this.#time.clock.setTimer(timeoutMs, () => {
        this.#waiting.remove(place)
        reject(timeoutError())
      })
      void hurried?.then(admit)
    })
  }
}
