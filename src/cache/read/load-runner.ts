// All loads of a namespace go through `LoadRunner`, which applies `loadTimeoutMs` and keeps the statistics. While the
// database is at risk of overload, it also makes loads wait for a slot of the `maxFallbackLoads` semaphore
// (load-limit.ts).
import { runAsLoader } from '../async-slot.js'
import type { CacheContext } from '../context.js'
import type { CacheKey } from '../types.js'
import { FAILURE_MEMORY_MS, WIDESPREAD_FAILURE_THRESHOLD } from './load-failure-tracker.js'
import type { Loader, Target } from './loader.js'

interface LoadRunnerSource<Key> {
  readonly loadTimeoutMs: number
  readonly stats: Record<'loads' | 'failedLoads' | 'discardedLoads' | 'loadMs', number>
  /** Lets the metrics count only the loads that have finished. */
  runningLoads: number
  timeoutError(targets: readonly Target<Key>[], where?: 'loader' | 'transaction' | 'queue'): Error
}

interface LimitOptions {
  /** Makes the load wait for a slot even if the cache and the database are healthy. */
  readonly isLimited?: boolean
  readonly bypassRequested?: () => Promise<void>
  /** Called just before the loader, after any wait for a slot. */
  readonly onStart?: () => void
}

/** Thrown if a load's value must be neither cached nor shared. As after an abort, reads that share it load again. */
export class Discarded extends Error {
  override readonly name = 'AbortError'
}

export class LoadRunner<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: LoadRunnerSource<Key>
  readonly #namesTimedOutSinceSuccess = new Set<string>()
  #successCount = 0
  #overloadedUntilMs = Number.NEGATIVE_INFINITY

  constructor(context: CacheContext, source: LoadRunnerSource<Key>) {
    this.#context = context
    this.#source = source
  }

  /** Whether the database needs protection, because the cache answers few reads or the database is slow. */
  get isLimitActive(): boolean {
    const { connection, lagBypass, loadLimit, time } = this.#context
    if (connection.outageError !== undefined || lagBypass.isBehind()) return true
    return loadLimit.isWarmingUp || loadLimit.isThrottled || time.now() < this.#overloadedUntilMs
  }

  /** The value may be cached, or shared with other reads. */
  run(targets: readonly Target<Key>[], loader: Loader<Key, Value>, options: LimitOptions = {}): Promise<Value[]> {
    const { connection, loadLimit } = this.#context
    const source = this.#source
    const load = () => {
      options.onStart?.()
      return this.#runWithTimeout(targets, loader, undefined)
    }

    const needsSlot = options.isLimited || loader.isBackground || this.isLimitActive
    if (!needsSlot) return load()
    return loadLimit.run(targets[0]?.name ?? '', connection.outageError, load, {
      timeoutMs: source.loadTimeoutMs,
      timeoutError: () => source.timeoutError(targets, 'queue'),
      bypassRequested: options.bypassRequested?.(),
    })
  }

  /**
   * Runs a load whose value only the caller gets, as in a transaction. It takes no slot, because the loads that hold
   * the slots may be waiting for the caller's connection or locks.
   */
  runUnshared(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Value[]> {
    return this.#runWithTimeout(targets, loader, this.#context.transactions.isInTransaction ? 'transaction' : 'loader')
  }

  /** `unsharedIn` is undefined for a shared load. Otherwise it selects the wording of the timeout error. */
  async #runWithTimeout(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    unsharedIn: 'loader' | 'transaction' | undefined,
  ): Promise<Value[]> {
    const { time, hasEventualNamespace, ambientTransactions } = this.#context
    const source = this.#source
    const startedAtMs = time.now()
    const successCountAtStart = this.#successCount
    const isShared = unsharedIn === undefined

    const controller = new AbortController()
    let rejectLoad: (error: unknown) => void
    const timer = time.clock.setTimer(source.loadTimeoutMs, () => {
      // A timeout suggests overload only if no other load has succeeded in the meantime.
      if (isShared && successCountAtStart === this.#successCount) this.#recordTimeout(targets[0]?.name ?? '')
      const error = source.timeoutError(targets, unsharedIn)
      rejectLoad(error)
      controller.abort(error)
    })

    const callLoader = () => loader.run(targets, controller.signal)
    const couldJoinTransaction = isShared && ambientTransactions !== undefined
    const startLoad = () =>
      new Promise<Value[]>((resolve, fail) => {
        rejectLoad = fail
        const loading = couldJoinTransaction ? this.#discardIfInTransaction(callLoader) : callLoader()
        loading.then(resolve, fail)
      })

    source.stats.loads++
    source.runningLoads++
    try {
      // `runAsLoader` keeps the loader's own cache reads from using in-memory copies, which may be slightly stale.
      const values = await (hasEventualNamespace ? runAsLoader(startLoad) : startLoad())
      this.#successCount++
      if (this.#namesTimedOutSinceSuccess.size > 0) this.#namesTimedOutSinceSuccess.clear()
      return values
    } catch (error) {
      if (error instanceof Discarded) source.stats.discardedLoads++
      else source.stats.failedLoads++
      throw error
    } finally {
      timer.cancel()
      source.runningLoads--
      source.stats.loadMs += time.now() - startedAtMs
    }
  }

  /**
   * A shared load runs in the async context of the read that started it. That request may have gone on and begun a
   * transaction. The loader would join it, and could read uncommitted rows.
   */
  async #discardIfInTransaction(load: () => Promise<Value[]>): Promise<Value[]> {
    const throwIfInTransaction = (): void => {
      if (this.#context.ambientTransactions?.current()) throw new Discarded()
    }
    throwIfInTransaction()
    return load().finally(throwIfInTransaction)
  }

  /**
   * Activates the limit once the loads of several different entries have timed out. Their queries usually stay in the
   * connection pool's queue, and would pile up without a limit.
   */
  #recordTimeout(name: string): void {
    if (this.#namesTimedOutSinceSuccess.size < WIDESPREAD_FAILURE_THRESHOLD) this.#namesTimedOutSinceSuccess.add(name)
    if (this.#namesTimedOutSinceSuccess.size < WIDESPREAD_FAILURE_THRESHOLD) return
    this.#overloadedUntilMs = this.#context.time.now() + FAILURE_MEMORY_MS + this.#source.loadTimeoutMs
  }
}
