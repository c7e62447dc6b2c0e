// When several callers of one client want the same key, only one at a time asks the store. The others wait in this
// list, first in, first out.
//
// Their timeouts and retry policies must still apply, so the list simulates their attempts without asking the store.
// Each simulated attempt gets a refusal, the reason why the key is unavailable: either this client holds the lease, or
// the attempt of the caller in front was unsuccessful.

import { Fifo } from '../core/fifo.js'
import type { LocksContext } from './context.js'
import { noRetry } from './retry.js'
import type { Refusal, Waiter } from './waiter.js'

export interface WaitListOwner {
  /** Lets the first waiter ask the store. Does nothing while a lease or a request of this client is in the way. */
  startNextWaiter(): void
  /** Returns why the key is unavailable, or undefined if the client needs the store's answer to know. */
  knownRefusal(): Refusal | undefined
  /** The best known reason why the key is unavailable, for a waiter that cannot wait for the store's answer. */
  bestGuessRefusal(waiter: Waiter): Refusal
}

export class WaitList {
  readonly #context: LocksContext
  readonly #owner: WaitListOwner
  readonly #waiters = new Fifo<Waiter>()
  /**
   * A waiter with `waitMs: 0` or its own retry policy may give up after one refusal, so it needs that refusal early. It
   * stays in this set until the client knows that the key is unavailable.
   */
  readonly #awaitingFirstRefusal = new Set<Waiter>()
  /** Callers of `coalesce` share one run of their work, so they do not count towards `maxLocalWaiters`. */
  #coalescedCount = 0

  constructor(context: LocksContext, owner: WaitListOwner) {
    this.#context = context
    this.#owner = owner
  }

  get size(): number {
    return this.#waiters.size
  }

  get isFull(): boolean {
    return this.size - this.#coalescedCount >= this.#context.maxLocalWaiters
  }

  add(waiter: Waiter): void {
    const { waitMs, retry } = waiter.settings
    waiter.queueNode = this.#waiters.push(waiter)
    if (waiter.callbacks.isCoalesced === true) this.#coalescedCount++
    waiter.onAbort((failure) => this.#removeAndRefuse(waiter, failure))

    // An attempt at the deadline is never retried, so it acts as the timeout.
    if (waitMs > 0) this.#scheduleAttempt(waiter, waiter.deadlineMs)
    if (waitMs === 0 || retry !== undefined) this.#awaitingFirstRefusal.add(waiter)
    this.answerFirstAttempts()
  }

  /**
   * A waiter's signal may have aborted although its abort listener has not run yet. Such a waiter is rejected here and
   * skipped.
   */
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
    if (waiter.queueNode === undefined) return
    this.#waiters.remove(waiter.queueNode)
    waiter.queueNode = undefined
    if (waiter.callbacks.isCoalesced === true) this.#coalescedCount--
    this.#awaitingFirstRefusal.delete(waiter)
    waiter.clearTimerAndListener()
  }

  refuseAll(refusal: Refusal): void {
    for (const waiter of [...this.#waiters]) this.#removeAndRefuse(waiter, refusal)
  }

  /** Simulates the outstanding first attempts, if the key is now known to be unavailable. */
  answerFirstAttempts(): void {
    for (const waiter of this.#awaitingFirstRefusal) {
      const refusal = this.#owner.knownRefusal()
      if (refusal === undefined) return
      this.#awaitingFirstRefusal.delete(waiter)
      this.#simulateAttempt(waiter, refusal)
    }
  }

  #scheduleAttempt(waiter: Waiter, atMs: number): void {
    waiter.setTimer(atMs, () => this.#simulateAttempt(waiter, this.#owner.bestGuessRefusal(waiter)))
  }

  #simulateAttempt(waiter: Waiter, refusal: Refusal): void {
    // Computing `refusal` can have a side effect. If it reveals that a lease of this client has expired, the first
    // waiter leaves the list and asks the store. That waiter must not be refused here.
    if (waiter.queueNode === undefined) return

    const nowMs = this.#context.timeline.now()
    try {
      const delayMs = waiter.planRetryDelayMs(refusal, nowMs, noRetry)
      if (delayMs === null) this.#removeAndRefuse(waiter, refusal)
      else this.#scheduleAttempt(waiter, nowMs + delayMs)
    } catch (error) {
      this.#removeAndRefuse(waiter, { is: 'failed', error })
    }
  }

  #removeAndRefuse(waiter: Waiter, refusal: Refusal): void {
    this.remove(waiter)
    waiter.refuse(refusal)
    // On a semaphore, each waiter has its own `limit` of holders. If the next waiter's `limit` is higher, there may be
    // room for that waiter already.
    this.#owner.startNextWaiter()
  }
}
