// When an expired entry cannot be reloaded, the cache may serve its stale value. Later reads should then neither wait
// for another failing load nor flood the database with retries. This tracker remembers a namespace's failures, and
// paces the retries:
//
// - Normally a failure affects only its own key, which is retried in the background after `RETRY_INTERVAL_MS`.
// - When several different loads fail in a row, the failure is widespread. Like a circuit breaker, the tracker then
//   allows only occasional probe loads for all expired entries together, until one succeeds.
import { groupBy, splitIntoChunks } from '../../core/lists.js'
import type { CacheTime } from '../time.js'

export const FAILURE_MEMORY_MS = 10_000
/** How many different loads must fail in a row. */
export const WIDESPREAD_FAILURE_THRESHOLD = 3
const RETRY_INTERVAL_MS = 1_000
const SLOW_FAILURE_MS = RETRY_INTERVAL_MS
const TRACKED_KEYS_MAX = 10_000
/** How many loads one read starts in the background. Later reads start the others. */
const LOADS_PER_READ_MAX = 100

interface ExpiredEntry {
  readonly name: string
  /** The first characters of the stored entry, which tell it apart from a later entry with the same name. */
  readonly unusable: string
}

interface LoadFailure {
  /** As in `ExpiredEntry`. If another process has replaced the entry, the failure no longer applies. */
  readonly unusable: string
  readonly atMs: number
  readonly batchSize: number
}

export class LoadFailureTracker {
  readonly #time: CacheTime
  readonly #retentionMs: number
  readonly #failuresByName = new Map<string, LoadFailure>()
  /** Each load is identified by its size and its first key, so that it counts once for all of its keys. */
  readonly #failedLoadsSinceSuccess = new Set<string>()
  #lastFailure = { atMs: Number.NEGATIVE_INFINITY, wasSlow: false }
  /** Untried keys have a separate rate limit, so that a frequently read broken key cannot take every probe. */
  readonly #nextProbeAtMs = { failed: Number.NEGATIVE_INFINITY, untried: Number.NEGATIVE_INFINITY }

  constructor(time: CacheTime, loadTimeoutMs: number) {
    this.#time = time
    this.#retentionMs = FAILURE_MEMORY_MS + loadTimeoutMs
  }

  recordFailure({ name, unusable }: ExpiredEntry, batch: readonly ExpiredEntry[], durationMs: number): void {
    const atMs = this.#time.now()
    if (!this.#isRecent(this.#lastFailure)) this.#failedLoadsSinceSuccess.clear()

    // A key that keeps failing by itself says nothing new about the database.
    const isNewEvidence = batch.length > 1 || this.#findRecentFailure({ name, unusable }) === undefined
    if (isNewEvidence && this.#failedLoadsSinceSuccess.size < WIDESPREAD_FAILURE_THRESHOLD)
      this.#failedLoadsSinceSuccess.add(`${batch.length} ${batch[0]?.name}`)

    this.#lastFailure = { atMs, wasSlow: durationMs >= SLOW_FAILURE_MS }
    if (this.#failuresByName.size >= TRACKED_KEYS_MAX) this.#failuresByName.clear()
    this.#failuresByName.set(name, { unusable, atMs, batchSize: batch.length })
  }

  recordSuccess(name: string): void {
    if (this.#failedLoadsSinceSuccess.size > 0) this.#failedLoadsSinceSuccess.clear()
    this.#failuresByName.delete(name)
  }

  /**
   * Whether a read returns this stale value without waiting for a load. If failures are widespread but fast, one read a
   * second still waits as a probe, because the load of its key may work.
   */
  decideToServeStale(entry: ExpiredEntry): boolean {
    if (this.#findRecentFailure(entry) !== undefined) return true
    if (!this.#isFailureWidespread) return false
    if (this.#lastFailure.wasSlow) return true

    const waitsAsProbe = this.#tryTakeProbe('untried')
    return !waitsAsProbe
  }

  /**
   * Returns the loads to start in the background for these expired entries. One key can fail a whole call of
   * `loadMany`, so a failed batch is retried in halves until that key is alone.
   */
  takeDueLoads<Item extends ExpiredEntry>(expired: readonly Item[], takesMany: boolean): (readonly Item[])[] {
    const nowMs = this.#time.now()
    const untriedBatches: (readonly Item[])[] = []
    const retryBatches: (readonly Item[])[] = []

    const dueEntries = expired.filter((entry) => {
      const failure = this.#findRecentFailure(entry)
      return failure === undefined || failure.batchSize > 1 || nowMs >= failure.atMs + RETRY_INTERVAL_MS
    })
    const entriesByFailedBatchSize = groupBy(dueEntries, (entry) => this.#findRecentFailure(entry)?.batchSize)
    for (const [failedBatchSize, entries] of entriesByFailedBatchSize) {
      if (failedBatchSize === undefined)
        untriedBatches.push(...splitIntoChunks(entries, takesMany ? entries.length : 1))
      else retryBatches.push(...splitIntoChunks(entries, takesMany ? Math.ceil(failedBatchSize / 2) : 1))
    }

    if (!this.#isFailureWidespread) return [...untriedBatches, ...retryBatches].slice(0, LOADS_PER_READ_MAX)

    const probes: (readonly Item[])[] = []
    if (untriedBatches[0] !== undefined && this.#tryTakeProbe('untried')) probes.push(untriedBatches[0])
    if (retryBatches[0] !== undefined && this.#tryTakeProbe('failed')) probes.push(retryBatches[0])
    return probes
  }

  get #isFailureWidespread(): boolean {
    return this.#failedLoadsSinceSuccess.size >= WIDESPREAD_FAILURE_THRESHOLD && this.#isRecent(this.#lastFailure)
  }

  #findRecentFailure({ name, unusable }: ExpiredEntry): LoadFailure | undefined {
    const failure = this.#failuresByName.get(name)
    return failure?.unusable === unusable && this.#isRecent(failure) ? failure : undefined
  }

  #isRecent({ atMs }: { readonly atMs: number }): boolean {
    return this.#time.now() < atMs + this.#retentionMs
  }

  #tryTakeProbe(kind: 'failed' | 'untried'): boolean {
    const nowMs = this.#time.now()
    if (nowMs < this.#nextProbeAtMs[kind]) return false
    this.#nextProbeAtMs[kind] = nowMs + RETRY_INTERVAL_MS
    return true
  }
}
