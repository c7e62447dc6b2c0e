// Ends the watches of a store when the store closes. An AbortSignal is unsuitable: a store has one watch per awaited
// key, and Node warns about a signal with more than ten listeners.

export class WatchScope {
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

  /**
   * Runs one watch, and yields its values. `begin` starts the watch. The signal that `begin` receives aborts when the
   * store closes or when the caller's `signal` aborts.
   */
  async *runUntilClosed<Value>(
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
