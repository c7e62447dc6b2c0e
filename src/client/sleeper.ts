// The sleep between two attempts to acquire a key. When the key may have become free, the store sends a wake-up, which
// ends the sleep early. If the wake-up is lost, a timer still ends the sleep, so the caller is only delayed (G8).

import { runUntraced } from '../core/telemetry.js'
import type { ClientContext } from './context.js'

/** The pause before a failed watch is reopened. */
const REWATCH_MS = 1_000
/** All watches are aborted with this one error. `abort()` without a reason would build a new stack trace each time. */
const WAIT_ENDED = new Error('the wait is over')

export class Sleeper {
  readonly #context: ClientContext
  readonly #key: string
  #watch: AbortController | undefined
  #failedMs = Number.NEGATIVE_INFINITY
  #endSleep: (() => void) | undefined
  /** A wake-up arrived between two sleeps, so the next sleep is skipped. */
  #isPending = false

  constructor(context: ClientContext, key: string) {
    this.#context = context
    this.#key = key
  }

  hasWatchFailedRecently(nowMs: number): boolean {
    return nowMs - this.#failedMs <= 2 * REWATCH_MS
  }

  /** Resolves after `ms`, at a wake-up, or at `stop()`. */
  async sleep(ms: number): Promise<void> {
    const { alarms, timeline } = this.#context
    if (!this.#isPending) {
      const alarm = alarms.set(timeline.now() + ms, () => this.#endSleep?.())
      await new Promise<void>((resolve) => {
        this.#endSleep = resolve
      })
      alarms.cancel(alarm)
    }
    this.#isPending = false
  }

  /** Ends the current sleep, or else the next one. */
  wake(): void {
    this.#isPending = true
    this.#endSleep?.()
  }

  /** Subscribes to the store's wake-ups for this claim, unless a subscription exists. */
  watch(claim: string): void {
    if (this.#watch !== undefined) return
    this.#watch = new AbortController()
    const { signal } = this.#watch
    // The store may open a connection for this subscription, and keep it for later callers.
    void runUntraced(() => this.#listen(claim, signal))
  }

  /** Ends the subscription and the current sleep. */
  stop(): void {
    this.#watch?.abort(WAIT_ENDED)
    this.#watch = undefined
    this.#endSleep?.()
  }

  async #listen(claim: string, signal: AbortSignal): Promise<void> {
    const { store, prefix, events, alarms, timeline } = this.#context
    if (store.watch === undefined || signal.aborted) return
    try {
      for await (const _ of store.watch(prefix + this.#key, { claim, signal })) {
        if (signal.aborted) return
        this.wake()
      }
    } catch (cause) {
      if (signal.aborted) return
      this.#failedMs = timeline.now()
      events.emit({ type: 'watch-failed', key: this.#key, cause })
      alarms.set(this.#failedMs + REWATCH_MS, () => void this.#listen(claim, signal), false)
    }
  }
}
