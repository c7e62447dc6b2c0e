// Wake-ups for databases without notifications. While clients of this process wait for keys, this class polls all those
// keys in one read, at short intervals. Each waiter also repeats its acquire, at longer intervals. So a missed wake-up
// only delays the waiter.
import type { Clock, Timer } from '../../../core/clock.js'
import { isLeaderClaim } from '../../../protocol/claims.js'
import { type KeyWatcher, KeyWatchers } from './key-watchers.js'

/** After a failed poll, the next one waits for this many intervals. */
const INTERVALS_AFTER_ERROR = 10

export interface PolledWatchesOptions {
  readonly clock: Clock
  readonly intervalMs: number
  /** The most watchers in one poll. The remaining watchers go first in the next poll. Default: no limit. */
  readonly batchMax?: number
  /**
   * Set this if a poll is a request to a server. A standby of an election may wait for months, so it is then left out
   * of the polls. It finds a free key with its next acquire, within a second.
   */
  readonly skipsStandbys?: boolean
  /**
   * A cheap read whose result changes when another process writes. A watcher that has been polled is not polled again
   * until the result changes.
   */
  version?(): unknown
  /** Returns one boolean for each entry of `watched`, in the same order: whether that claim might get its key. */
  poll(watched: readonly { readonly key: string; readonly claim: string }[]): Promise<readonly boolean[]>
}

export class PolledWatches {
  readonly #options: PolledWatchesOptions
  readonly #watchers = new KeyWatchers((watcher) => this.#ended(watcher))
  /** The watchers that take part in polls. */
  readonly #polled = new Set<KeyWatcher>()
  /** The watchers that have to be polled, longest waiting first. */
  readonly #due = new Set<KeyWatcher>()
  #version: unknown
  #timer: Timer | undefined
  #isPolling = false

  constructor(options: PolledWatchesOptions) {
    this.#options = options
  }

  watch(key: string, claim: string, signal: AbortSignal): AsyncIterableIterator<void> {
    const watcher = this.#watchers.add(key, claim, signal)
    if (!this.#watchers.all.has(watcher) || (this.#options.skipsStandbys && isLeaderClaim(claim))) return watcher
    this.#polled.add(watcher)
    this.#due.add(watcher)
    this.#schedule(0)
    return watcher
  }

  /**
   * Call this after this process has freed the key. Wakes the watchers of `claim` at once, without a poll. If `claim`
   * is empty, wakes all watchers of the key.
   */
  wake(key: string, claim: string): void {
    this.#watchers.wake(key, claim)
  }

  close(): void {
    this.#watchers.close()
  }

  #ended(watcher: KeyWatcher): void {
    this.#due.delete(watcher)
    this.#polled.delete(watcher)
    if (this.#polled.size > 0) return
    this.#timer?.cancel()
    this.#timer = undefined
  }

  #schedule(delayMs: number): void {
    if (this.#timer !== undefined || this.#isPolling || this.#polled.size === 0) return
    this.#timer = this.#options.clock.setTimer(delayMs, () => void this.#poll())
  }

  async #poll(): Promise<void> {
    this.#timer = undefined
    this.#isPolling = true
    let delayMs = this.#options.intervalMs
    try {
      const batch = this.#nextBatch()
      const free = batch.length === 0 ? [] : await this.#options.poll(batch)
      for (const [i, watcher] of batch.entries()) if (free[i] === true) watcher.wake()
    } catch {
      // If the error lasts, the waiter's next acquire reports it.
      this.#version = undefined
      delayMs *= INTERVALS_AFTER_ERROR
    }
    this.#isPolling = false
    this.#schedule(delayMs)
  }

  #nextBatch(): KeyWatcher[] {
    const version = this.#options.version?.()
    if (version === undefined || version !== this.#version) for (const watcher of this.#polled) this.#due.add(watcher)
    this.#version = version
    const batch = [...this.#due].slice(0, this.#options.batchMax)
    for (const watcher of batch) this.#due.delete(watcher)
    return batch
  }
}
