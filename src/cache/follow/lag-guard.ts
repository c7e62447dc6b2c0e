// Makes reads bypass the cache while a follower (a reader of database changes) is too far behind. This applies only to
// a cache without a shared store. Such a cache depends on its followers to learn what other processes have written.
//
// Each read checks the lag against the clock. A timer would not be enough: when a frozen process resumes, reads could
// run before the timer fires.
import type { EventDispatcher } from '../../core/events.js'
import type { CacheTime } from '../time.js'
import type { CacheEvent } from '../types.js'
import { reportFollowFailure } from './warnings.js'

const BEHIND_MAX_MS = 5_000

export class FollowerLagGuard {
  readonly #context: { readonly time: CacheTime; readonly events: EventDispatcher<CacheEvent> }
  /**
   * A time for each follower. The follower has applied all changes that were committed before that time. The map's key
   * is the follower's list of tables.
   */
  readonly #completeAtMs = new Map<readonly string[], number>()
  #servesUntilMs: number | undefined
  #hasReported = false

  constructor(context: { readonly time: CacheTime; readonly events: EventDispatcher<CacheEvent> }) {
    this.#context = context
  }

  /** Whether reads have to bypass the cache. The first such read reports the lag. */
  isBehind(): boolean {
    if (this.#servesUntilMs === undefined || this.#context.time.roughNow() < this.#servesUntilMs) return false
    if (!this.#hasReported) {
      this.#hasReported = true
      const [tables = []] = [...this.#completeAtMs].sort(([, a], [, b]) => a - b)[0] ?? []
      const cause = new Error(`the follower is over ${BEHIND_MAX_MS} ms behind the database, so reads bypass the cache`)
      reportFollowFailure(this.#context.events, tables, cause, 'Check for a slow database, pool or handler')
    }
    return true
  }

  advance(tables: readonly string[], completeAtMs: number): void {
    this.#completeAtMs.set(tables, Math.max(completeAtMs, this.#completeAtMs.get(tables) ?? completeAtMs))
    this.#update()
  }

  remove(tables: readonly string[]): void {
    this.#completeAtMs.delete(tables)
    this.#update()
  }

  #update(): void {
    const times = [...this.#completeAtMs.values()]
    this.#servesUntilMs = times.length === 0 ? undefined : Math.min(...times) + BEHIND_MAX_MS
    if (this.#servesUntilMs === undefined || this.#context.time.now() < this.#servesUntilMs) this.#hasReported = false
  }
}
