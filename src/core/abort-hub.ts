// Adds only one listener to a user's signal, however many calls use it. Otherwise a program with one shutdown signal
// and a thousand waiters would get Node's warning about a listener leak (G9).

import { getOrInsert } from './maps.js'

export class AbortHub {
  readonly #listening = new WeakMap<AbortSignal, Set<() => void>>()

  /** Calls `fn` when the signal aborts. Returns a function that unregisters `fn`. */
  on(signal: AbortSignal, fn: () => void): () => void {
    const fns = getOrInsert(this.#listening, signal, () => new Set())
    if (fns.size === 0) signal.addEventListener('abort', this.#onAbort, { once: true })
    fns.add(fn)
    return () => this.#off(signal, fns, fn)
  }

  /**
   * Unregisters `fn`. After an abort, `#listening` has no entry for the signal, but a function that is still waiting to
   * be called can be unregistered. That is why the set `fns` is passed in.
   */
  #off(signal: AbortSignal, fns: Set<() => void>, fn: () => void): void {
    if (!fns.delete(fn) || fns.size > 0 || this.#listening.get(signal) !== fns) return
    this.#listening.delete(signal)
    signal.removeEventListener('abort', this.#onAbort)
  }

  readonly #onAbort = (event: Event): void => {
    const signal = event.target as AbortSignal
    const fns = this.#listening.get(signal)
    this.#listening.delete(signal)
    for (const fn of fns ?? []) fn()
  }
}
