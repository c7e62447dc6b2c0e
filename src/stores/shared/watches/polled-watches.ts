// Wakes callers that are waiting for a lease, on databases without notifications. At short intervals, one read polls
// the keys of all watchers in this process. Waiters also retry their acquires, at longer intervals, so a missed wake-up
// only causes a delay.
import type { Clock, Timer } from '../../../core/clock.js'
import { isLeaderClaim } from '../../../protocol/claims.js'
import { type KeyWatcher, KeyWatchers } from './key-watchers.js'

const INTERVALS_AFTER_ERROR = 10

export interface PolledWatchesOptions {
  readonly clock: Clock
  readonly intervalMs: number
  /** The most watchers in one poll. The remaining watchers go first in the next poll. Default: no limit. */
  readonly batchMax?: number
  /**
   * Leaves the standbys of leader elections out of the polls, because they may wait for months. Set this if a poll is a
   * request to a server. A standby finds a free key with its next acquire, within a second.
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
  readonly #watchers = new KeyWatchers((watcher) => this.#onWatcherEnded(watcher))
  /** All watchers except skipped standbys. */
  readonly #polledWatchers = new Set<KeyWatcher>()
  /** The watchers that have to be polled, longest waiting first. */
  readonly #dueWatchers = new Set<KeyWatcher>()
  #lastVersion: unknown
  #pollTimer: Timer | undefined
  #isPolling = false

  constructor(options: PolledWatchesOptions) {
    this.#options = options
  }

  watch(key: string, claim: string, signal: AbortSignal): AsyncIterableIterator<void> {
    const watcher = this.#watchers.add(key, claim, signal)
    const hasEnded = !this.#watchers.all.has(watcher)
    if (hasEnded) return watcher
    const isSkippedStandby = this.#options.skipsStandbys && isLeaderClaim(claim)
    if (isSkippedStandby) return watcher

    this.#polledWatchers.add(watcher)
    this.#dueWatchers.add(watcher)
    this.#schedulePoll(0)
    return watcher
  }

  /** Call this after this process has freed the key. If `claim` is empty, wakes all watchers of the key. */
  wake(key: string, claim: string): void {
    this.#watchers.wake(key, claim)
  }

  close(): void {
    this.#watchers.close()
  }

  #onWatcherEnded(watcher: KeyWatcher): void {
    this.#dueWatchers.delete(watcher)
    this.#polledWatchers.delete(watcher)
    if (this.#polledWatchers.size > 0) return
    this.#pollTimer?.cancel()
    this.#pollTimer = undefined
  }

  #schedulePoll(delayMs: number): void {
    if (this.#pollTimer !== undefined || this.#isPolling || this.#polledWatchers.size === 0) return
    this.#pollTimer = this.#options.clock.setTimer(delayMs, () => void this.#pollAndWake())
  }

  async #pollAndWake(): Promise<void> {
    this.#pollTimer = undefined
    this.#isPolling = true

    let delayMs = this.#options.intervalMs
    try {
      const batch = this.#takeDueBatch()
      const mayBeFree = batch.length === 0 ? [] : await this.#options.poll(batch)
      for (const [i, watcher] of batch.entries()) if (mayBeFree[i] === true) watcher.wake()
    } catch {
      // Ignore the error, because the waiter's next acquire reports it if it lasts. Forget the version, so that all
      // watchers are polled again.
      this.#lastVersion = undefined
      delayMs *= INTERVALS_AFTER_ERROR
    }

    this.#isPolling = false
    this.#schedulePoll(delayMs)
  }

  #takeDueBatch(): KeyWatcher[] {
    const version = this.#options.version?.()
    const mayHaveChanged = version === undefined || version !== this.#lastVersion
    if (mayHaveChanged) for (const watcher of this.#polledWatchers) this.#dueWatchers.add(watcher)
    this.#lastVersion = version

    const batch = [...this.#dueWatchers].slice(0, this.#options.batchMax)
    for (const watcher of batch) this.#dueWatchers.delete(watcher)
    return batch
  }
}
