// An interruptible sleep between two attempts to acquire a key. When the key may be free, the store sends a wake-up,
// which ends the sleep early. If the wake-up is lost, a timer still ends the sleep, so the caller is only delayed.

import { runUntraced } from '../core/telemetry.js'
import type { LocksContext } from './context.js'

const WATCH_RETRY_DELAY_MS = 1_000
/** All watches are aborted with this one error. `abort()` without a reason would build a new stack trace each time. */
const WAIT_ENDED = new Error('the wait is over')

export class Sleeper {
  readonly #context: LocksContext
  readonly #key: string
  #watchController: AbortController | undefined
  #watchFailedAtMs = Number.NEGATIVE_INFINITY
  #endCurrentSleep: (() => void) | undefined
  /** A wake-up arrived between two sleeps, so the next sleep is skipped. */
  #hasPendingWakeUp = false

  constructor(context: LocksContext, key: string) {
    this.#context = context
    this.#key = key
  }

  /** If true, wake-ups may be missing, and the caller should not rely on them. */
  hasWatchFailedRecently(nowMs: number): boolean {
    return nowMs - this.#watchFailedAtMs <= 2 * WATCH_RETRY_DELAY_MS
  }

  async sleep(ms: number): Promise<void> {
    const { alarms, timeline } = this.#context
    if (!this.#hasPendingWakeUp) {
      const alarm = alarms.set(timeline.now() + ms, () => this.#endCurrentSleep?.())
      await new Promise<void>((resolve) => {
        this.#endCurrentSleep = resolve
      })
      alarms.cancel(alarm)
    }
    this.#hasPendingWakeUp = false
  }

  /** Ends the current sleep, or else the next one. */
  wake(): void {
    this.#hasPendingWakeUp = true
    this.#endCurrentSleep?.()
  }

  /** Subscribes to wake-ups, unless already subscribed. `claim` is the id by which the store knows this waiter. */
  watch(claim: string): void {
    if (this.#watchController !== undefined) return

    this.#watchController = new AbortController()
    const { signal } = this.#watchController
    // Keep this out of the caller's trace, because the store may open a connection and reuse it for later callers.
    void runUntraced(() => this.#listenForWakeUps(claim, signal))
  }

  stop(): void {
    this.#watchController?.abort(WAIT_ENDED)
    this.#watchController = undefined
    this.#endCurrentSleep?.()
  }

  async #listenForWakeUps(claim: string, signal: AbortSignal): Promise<void> {
    const { store, prefix, events, alarms, timeline } = this.#context
    if (store.watch === undefined || signal.aborted) return

    try {
      for await (const _ of store.watch(prefix + this.#key, { claim, signal })) {
        if (signal.aborted) return
        this.wake()
      }
    } catch (cause) {
      if (signal.aborted) return
      this.#watchFailedAtMs = timeline.now()
      events.emit({ type: 'watch-failed', key: this.#key, cause })
      alarms.set(this.#watchFailedAtMs + WATCH_RETRY_DELAY_MS, () => void this.#listenForWakeUps(claim, signal), false)
    }
  }
}
