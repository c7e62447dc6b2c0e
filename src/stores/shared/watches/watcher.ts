// Delivers wake-ups to one caller that is waiting for a lease, as an async iterator. Wake-ups that arrive while the
// waiter is busy are merged into one.

type WakeUpResult = IteratorResult<undefined, undefined>

export class Watcher implements AsyncIterableIterator<undefined> {
  /** The id of the waiter's request for the lease. */
  readonly claim: string
  readonly #signal: AbortSignal
  readonly #onEnd: () => void
  #hasUndeliveredWakeUp = false
  #isEnded: boolean
  #undeliveredError: unknown
  #pendingNext: { resolve(result: WakeUpResult): void; reject(error: unknown): void } | undefined

  constructor(claim: string, signal: AbortSignal, onEnd: () => void) {
    this.claim = claim
    this.#signal = signal
    this.#onEnd = onEnd
    this.#isEnded = signal.aborted
    if (!this.#isEnded) signal.addEventListener('abort', this.end, { once: true })
  }

  wake(): void {
    if (this.#isEnded) return
    const pendingNext = this.#takePendingNext()
    if (pendingNext === undefined) this.#hasUndeliveredWakeUp = true
    else pendingNext.resolve({ done: false, value: undefined })
  }

  readonly end = (): void => {
    if (this.#isEnded) return
    this.#isEnded = true
    this.#signal.removeEventListener('abort', this.end)
    this.#onEnd()
    this.#takePendingNext()?.resolve({ done: true, value: undefined })
  }

  /** Ends the watch. One call of `next` rejects with the error, and later calls report the end. */
  fail(error: unknown): void {
    if (this.#isEnded) return
    const pendingNext = this.#takePendingNext()
    this.end()
    if (pendingNext === undefined) this.#undeliveredError = error
    else pendingNext.reject(error)
  }

  #takePendingNext() {
    const pendingNext = this.#pendingNext
    this.#pendingNext = undefined
    return pendingNext
  }

  next(): Promise<WakeUpResult> {
    if (this.#undeliveredError !== undefined) {
      const error = this.#undeliveredError
      this.#undeliveredError = undefined
      return Promise.reject(error)
    }
    if (this.#isEnded) return Promise.resolve({ done: true, value: undefined })
    if (this.#hasUndeliveredWakeUp) {
      this.#hasUndeliveredWakeUp = false
      return Promise.resolve({ done: false, value: undefined })
    }

    return new Promise((resolve, reject) => {
      this.#pendingNext = { resolve, reject }
    })
  }

  async return(): Promise<WakeUpResult> {
    this.end()
    return { done: true, value: undefined }
  }

  [Symbol.asyncIterator](): this {
    return this
  }
}
