// Ends the watches of a store when the store closes. An AbortSignal is unsuitable: a store has one watch per awaited
// key, and Node warns about a signal with more than ten listeners.

export class WatchScope {
  readonly #abortCallbacks = new Set<() => void>()
  #isClosed = false

  get isClosed(): boolean {
    return this.#isClosed
  }

  close(): void {
    this.#isClosed = true
    for (const abort of this.#abortCallbacks) abort()
    this.#abortCallbacks.clear()
  }

  async *runUntilClosed<Value>(
    signal: AbortSignal,
    startWatch: (signal: AbortSignal) => AsyncIterable<Value>,
  ): AsyncGenerator<Value> {
    if (this.#isClosed || signal.aborted) return

    const controller = new AbortController()
    const abort = () => controller.abort()
    this.#abortCallbacks.add(abort)
    signal.addEventListener('abort', abort)
    try {
      yield* startWatch(controller.signal)
    } finally {
      this.#abortCallbacks.delete(abort)
      signal.removeEventListener('abort', abort)
    }
  }
}
