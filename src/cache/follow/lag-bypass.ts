// A cache without a shared store learns of other processes' writes only by following the database's changes. While a
// `LogFollower` lags too far behind, or after an iterable of changes has thrown, entries may be stale. So this class
// makes reads bypass the cache.
//
// Each read checks the lag against the clock. A timer would not be enough: when a frozen process resumes, reads could
// run before the timer fires.
import type { EventDispatcher } from '../../core/events.js'
import type { CacheTime } from '../time.js'
import type { CacheEvent } from '../types.js'
import { reportFollowFailure } from './warnings.js'

const LAG_MAX_MS = 5_000

export class LagBypass {
  readonly #context: { readonly time: CacheTime; readonly events: EventDispatcher<CacheEvent> }
  /** Each follower, identified by its array of tables, has applied all changes committed before this time. */
  readonly #caughtUpToMs = new Map<readonly string[], number>()
  /** The tables whose iterable has thrown, until they are followed again. */
  readonly #tablesWithoutFeed = new Set<string>()
  /** Undefined if there is no follower. */
  #trustedUntilMs: number | undefined
  #hasReportedLag = false

  constructor(context: { readonly time: CacheTime; readonly events: EventDispatcher<CacheEvent> }) {
    this.#context = context
  }

  /** Whether reads have to bypass the cache. The first such read reports the lag. */
  isBehind(): boolean {
    if (this.#trustedUntilMs === undefined || this.#context.time.roughNow() < this.#trustedUntilMs) return false

    if (!this.#hasReportedLag && this.#tablesWithoutFeed.size === 0) {
      this.#hasReportedLag = true
      const [slowestFollower] = [...this.#caughtUpToMs].sort(([, aMs], [, bMs]) => aMs - bMs)
      const [slowestTables = []] = slowestFollower ?? []
      const cause = new Error(`the follower is over ${LAG_MAX_MS} ms behind the database, so reads bypass the cache`)
      reportFollowFailure(this.#context.events, slowestTables, cause, 'Check for a slow database, pool or handler')
    }
    return true
  }

  advance(tables: readonly string[], caughtUpToMs: number): void {
    this.#caughtUpToMs.set(tables, Math.max(caughtUpToMs, this.#caughtUpToMs.get(tables) ?? caughtUpToMs))
    this.#updateTrustedUntil()
  }

  remove(tables: readonly string[]): void {
    this.#caughtUpToMs.delete(tables)
    this.#updateTrustedUntil()
  }

  onFeedFailed(tables: readonly string[]): void {
    for (const table of tables) this.#tablesWithoutFeed.add(table)
    this.#updateTrustedUntil()
  }

  onFollowed(tables: readonly string[]): void {
    for (const table of tables) this.#tablesWithoutFeed.delete(table)
    this.#updateTrustedUntil()
  }

  #updateTrustedUntil(): void {
    const times = this.#tablesWithoutFeed.size > 0 ? [Number.NEGATIVE_INFINITY] : [...this.#caughtUpToMs.values()]
    this.#trustedUntilMs = times.length === 0 ? undefined : Math.min(...times) + LAG_MAX_MS
    if (this.#trustedUntilMs === undefined || this.#context.time.now() < this.#trustedUntilMs)
      this.#hasReportedLag = false
  }
}
