// The watch of one waiter, as an async iterator. Wake-ups that arrive while the waiter is busy are merged.

type Result = IteratorResult<undefined, undefined>

export class Watcher implements AsyncIterableIterator<undefined> {
  readonly claim: string
  readonly #signal: AbortSignal
  readonly #onEnd: () => void
  #woken = false
  #ended: boolean
  #error: unknown
  #next: { resolve(result: Result): void; reject(error: unknown): void } | undefined

  constructor(claim: string, signal: AbortSignal, onEnd: () => void) {
    this.claim = claim
    this.#signal = signal
    this.#onEnd = onEnd
    this.#ended = signal.aborted
    if (!this.#ended) signal.addEventListener('abort', this.end, { once: true })
  }

  wake(): void {
    if (this.#ended) return
    const next = this.#take()
    if (next === undefined) this.#woken = true
    else next.resolve({ done: false, value: undefined })
  }

  readonly end = (): void => {
    if (this.#ended) return
    this.#ended = true
    this.#signal.removeEventListener('abort', this.end)
    this.#onEnd()
    this.#take()?.resolve({ done: true, value: undefined })
  }

  /** Ends the watch. One call of `next` rejects with the error, and later calls report the end. */
  fail(error: unknown): void {
    if (this.#ended) return
    const next = this.#take()
    this.end()
    if (next === undefined) this.#error = error
    else next.reject(error)
  }

  #take() {
    const next = this.#next
    this.#next = undefined
    return next
  }

  next(): Promise<Result> {
    if (this.#error !== undefined) {
      const error = this.#error
      this.#error = undefined
      return Promise.reject(error)
    }
    if (this.#ended) return Promise.resolve({ done: true, value: undefined })
    if (this.#woken) {
      this.#woken = false
      return Promise.resolve({ done: false, value: undefined })
    }
    return new Promise((resolve, reject) => {
      this.#next = { resolve, reject }
    })
  }

  async return(): Promise<Result> {
    this.end()
    return { done: true, value: undefined }
  }

  [Symbol.asyncIterator](): this {
    return this
  }
}
