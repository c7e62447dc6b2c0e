// The callers that wait in a key's local queue, first in, first out. They send nothing to the store, but their timeouts
// and retry policies still apply. The client itself refuses their attempts, based on its own leases or on the store's
// last refusal.

import { Fifo } from '../core/fifo.js'
import type { Context } from './context.js'
import { noRetry } from './retry.js'
import type { Refusal, Waiter } from './waiter.js'

/** The methods that the list calls on its local queue. */
export interface WaitListOwner {
  /** Lets the first waiter ask the store, unless a local lease or a running request blocks it. */
  startNext(): void
  /** Why the key is unavailable. Undefined while that depends on an answer that the store has yet to give. */
  knownRefusal(): Refusal | undefined
  /** The best known reason why the key is unavailable, for a waiter that cannot wait for the store's answer. */
  bestRefusal(): Refusal
}

export class WaitList {
  readonly #context: Context
  readonly #queue: WaitListOwner
  readonly #waiters = new Fifo<Waiter>()
  /** Waiters whose first attempt has no answer yet, and that may give up after that answer. */
  readonly #unanswered = new Set<Waiter>()
  #coalesced = 0

  constructor(context: Context, queue: WaitListOwner) {
    this.#context = context
    this.#queue = queue
  }

  get size(): number {
    return this.#waiters.size
  }

  get isFull(): boolean {
    return this.size - this.#coalesced >= this.#context.maxLocalWaiters
  }

  add(waiter: Waiter): void {
    const { waitMs, retry } = waiter.settings
    waiter.place = this.#waiters.push(waiter)
    if (waiter.callbacks.isCoalesced === true) this.#coalesced++
    waiter.onAbort((failure) => this.#refuse(waiter, failure))
    if (waitMs > 0) this.#attemptAt(waiter, waiter.untilMs)
    if (waitMs === 0 || retry !== undefined) this.#unanswered.add(waiter)
    this.answerAttempts()
  }

  /** The next waiter. It skips waiters whose signal has aborted but whose abort listener has not run yet. */
  first(): Waiter | undefined {
    for (let waiter = this.#waiters.first; waiter !== undefined; waiter = this.#waiters.first) {
      const { signal } = waiter.settings
      if (signal?.aborted !== true) return waiter
      this.remove(waiter)
      waiter.callbacks.reject(signal.reason)
    }
    return undefined
  }

  remove(waiter: Waiter): void {
    if (waiter.place === undefined) return
    this.#waiters.remove(waiter.place)
    waiter.place = undefined
    if (waiter.callbacks.isCoalesced === true) this.#coalesced--
    this.#unanswered.delete(waiter)
    waiter.disarm()
  }

  refuseAll(refusal: Refusal): void {
    for (const waiter of [...this.#waiters]) this.#refuse(waiter, refusal)
  }

  /** Answers the waiters' first attempts, if the key is known to be unavailable. */
  answerAttempts(): void {
    for (const waiter of this.#unanswered) {
      const refusal = this.#queue.knownRefusal()
      if (refusal === undefined) return
      this.#unanswered.delete(waiter)
      this.#attempt(waiter, refusal)
    }
  }

  #attemptAt(waiter: Waiter, atMs: number): void {
    waiter.setTimer(atMs, () => this.#attempt(waiter, this.#queue.bestRefusal()))
  }

  #attempt(waiter: Waiter, refusal: Refusal): void {
    // Computing the refusal can end an expired lease. This waiter may then have left the list to ask the store.
    if (waiter.place === undefined) return
    const nowMs = this.#context.timeline.now()
    try {
      const delayMs = waiter.retryDelayMs(refusal, nowMs, noRetry)
      if (delayMs === null) this.#refuse(waiter, refusal)
      else this.#attemptAt(waiter, nowMs + delayMs)
    } catch (error) {
      this.#refuse(waiter, { is: 'failed', error })
    }
  }

  #refuse(waiter: Waiter, refusal: Refusal): void {
    this.remove(waiter)
    waiter.refuse(refusal)
    this.#queue.startNext() // The next waiter may have a higher limit.
  }
}
