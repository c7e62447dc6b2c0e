// Ends the watches of a store when the store closes. An AbortSignal is unsuitable: a store has one watch per awaited
// key, and Node warns about a signal with more than ten listeners.

export class Closing {
  readonly #ends = new Set<() => void>()
  #isClosed = false

  get isClosed(): boolean {
    return this.#isClosed
  }

  close(): void {
    this.#isClosed = true
    for (const end of this.#ends) end()
    this.#ends.clear()
  }

  /** Yields the values of `begin` until the store closes or the signal aborts, and then removes its listener. */
  async *until<Value>(
    signal: AbortSignal,
    begin: (signal: AbortSignal) => AsyncIterable<Value>,
  ): AsyncGenerator<Value> {
    if (this.#isClosed || signal.aborted) return
    const ending = new AbortController()
    const end = () => ending.abort()
    this.#ends.add(end)
    signal.addEventListener('abort', end)
    try {
      yield* begin(ending.signal)
    } finally {
      this.#ends.delete(end)
      signal.removeEventListener('abort', end)
    }
  }
}
