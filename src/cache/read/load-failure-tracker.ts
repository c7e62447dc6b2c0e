// Remembers which expired entries of a namespace could not be loaded again, and paces their retries. A failure belongs
// to its key. It affects other keys only if loads fail in general: several have failed, and none has succeeded since.
import { groupBy, splitIntoChunks } from '../../core/lists.js'
import type { CacheTime } from '../time.js'

/** A failure is remembered for `FAILING_MS + loadTimeoutMs`. */
export const FAILURE_MEMORY_MS = 10_000
/** After this many different loads have failed in a row, loads fail in general. */
export const WIDESPREAD_FAILURE_THRESHOLD = 3
/** The pause before a failed key is loaded again. While loads fail in general, all keys share the pause. */
const RETRY_MS = 1_000
const KEYS_MAX = 10_000
/** How many loads one read starts in the background. Later reads start the others. */
const RETRIES_MAX = 100

/** An expired entry: its name, and the first characters of its text. */
interface Expired {
  readonly name: string
  readonly unusable: string
}

interface Failed {
  /** Identifies the expired entry. If another process has replaced the entry, the failure is outdated. */
  readonly unusable: string
  readonly atMs: number
  /** How many keys the failed load had. */
  readonly batchSize: number
}

export class LoadFailureTracker {
  readonly #time: CacheTime
  readonly #keepMs: number
  readonly #byName = new Map<string, Failed>()
  /** Identifies the loads that have failed since the last success. */
  readonly #inARow = new Set<string>()
  #last = { atMs: Number.NEGATIVE_INFINITY, wasSlow: false }
  /** Keys that have not failed get turns of their own, so that a frequently read broken key cannot take every turn. */
  readonly #turnAtMs = { failed: Number.NEGATIVE_INFINITY, untried: Number.NEGATIVE_INFINITY }

  constructor(time: CacheTime, loadTimeoutMs: number) {
    this.#time = time
    this.#keepMs = FAILURE_MEMORY_MS + loadTimeoutMs
  }

  /** Records that the load of `batch` has failed for `miss`. */
  recordFailure({ name, unusable }: Expired, batch: readonly Expired[], durationMs: number): void {
    const atMs = this.#time.now()
    if (!this.#isRecent(this.#last)) this.#inARow.clear()
    // A key that keeps failing by itself says nothing new about the database.
    const isNews = batch.length > 1 || this.#of({ name, unusable }) === undefined
    if (isNews && this.#inARow.size < WIDESPREAD_FAILURE_THRESHOLD)
      this.#inARow.add(`${batch.length} ${batch[0]?.name}`)
    this.#last = { atMs, wasSlow: durationMs >= RETRY_MS }
    if (this.#byName.size >= KEYS_MAX) this.#byName.clear()
    this.#byName.set(name, { unusable, atMs, batchSize: batch.length })
  }

  recordSuccess(name: string): void {
    if (this.#inARow.size > 0) this.#inARow.clear()
    this.#byName.delete(name)
  }

  /**
   * Whether a read returns this expired value without waiting for a load. While loads fail in general but quickly, one
   * read a second still waits, because the load of its key may work.
   */
  decideToServeStale(miss: Expired): boolean {
    if (this.#of(miss) !== undefined) return true
    return this.#isGeneral && (this.#last.wasSlow || !this.#takeTurn('untried'))
  }

  /**
   * Returns the loads to start in the background for these expired entries. One key can fail a whole call of
   * `loadMany`, so a failed batch is retried in halves until that key is alone.
   */
  takeDueLoads<Item extends Expired>(expired: readonly Item[], takesMany: boolean): (readonly Item[])[] {
    const nowMs = this.#time.now()
    const untried: (readonly Item[])[] = []
    const failed: (readonly Item[])[] = []
    const due = expired.filter((miss) => {
      const failure = this.#of(miss)
      return failure === undefined || failure.batchSize > 1 || nowMs >= failure.atMs + RETRY_MS
    })
    for (const [size, misses] of groupBy(due, (miss) => this.#of(miss)?.batchSize)) {
      const parts = splitIntoChunks(misses, takesMany ? Math.ceil((size ?? 2 * misses.length) / 2) : 1)
      ;(size === undefined ? untried : failed).push(...parts)
    }
    if (!this.#isGeneral) return [...untried, ...failed].slice(0, RETRIES_MAX)
    return [
      ...untried.slice(0, 1).filter(() => this.#takeTurn('untried')),
      ...failed.slice(0, 1).filter(() => this.#takeTurn('failed')),
    ]
  }

  get #isGeneral(): boolean {
    return this.#inARow.size >= WIDESPREAD_FAILURE_THRESHOLD && this.#isRecent(this.#last)
  }

  #of({ name, unusable }: Expired): Failed | undefined {
    const failure = this.#byName.get(name)
    return failure?.unusable === unusable && this.#isRecent(failure) ? failure : undefined
  }

  #isRecent({ atMs }: { readonly atMs: number }): boolean {
    return this.#time.now() < atMs + this.#keepMs
  }

  #takeTurn(kind: 'failed' | 'untried'): boolean {
    const nowMs = this.#time.now()
    if (nowMs < this.#turnAtMs[kind]) return false
    this.#turnAtMs[kind] = nowMs + RETRY_MS
    return true
  }
}
