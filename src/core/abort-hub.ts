// Node warns about a listener leak if many listeners share a signal, as when a thousand waiting calls use one shutdown
// signal. `AbortHub` adds a single listener to each signal, and fans the abort out to any number of callbacks.

import { getOrInsert } from './maps.js'

export class AbortHub {
  readonly #callbacksBySignal = new WeakMap<AbortSignal, Set<() => void>>()

  on(signal: AbortSignal, callback: () => void): () => void {
    const callbacks = getOrInsert(this.#callbacksBySignal, signal, () => new Set())
    if (callbacks.size === 0) signal.addEventListener('abort', this.#onAbort, { once: true })
    callbacks.add(callback)
    return () => this.#unregister(signal, callbacks, callback)
  }

  /**
   * `callbacks` is passed in because an abort removes the set from the map, and a callback that has not run yet can
   * still be unregistered after that.
   */
  #unregister(signal: AbortSignal, callbacks: Set<() => void>, callback: () => void): void {
    if (!callbacks.delete(callback) || callbacks.size > 0 || this.#callbacksBySignal.get(signal) !== callbacks) return
    this.#callbacksBySignal.delete(signal)
    signal.removeEventListener('abort', this.#onAbort)
  }

  readonly #onAbort = (event: Event): void => {
    const signal = event.target as AbortSignal
    const callbacks = this.#callbacksBySignal.get(signal)
    this.#callbacksBySignal.delete(signal)
    for (const callback of callbacks ?? []) callback()
  }
}
