// Runs every load of a namespace: for a miss, a reload or a verification, and with or without the store. Applies
// `loadTimeoutMs`, counts the loads, and decides which of them wait for a slot of `maxFallbackLoads`.
import { runAsLoader } from '../async-slot.js'
import type { CacheContext } from '../context.js'
import type { CacheKey } from '../types.js'
import { FAILURE_MEMORY_MS, WIDESPREAD_FAILURE_THRESHOLD } from './load-failure-tracker.js'
import type { Loader, Target } from './loader.js'

/** What the loads need from their namespace. */
interface Source<Key> {
  readonly loadTimeoutMs: number
  readonly stats: Record<'loads' | 'failedLoads' | 'discardedLoads' | 'loadMs', number>
  /** The metrics count a load when it has ended. */
  runningLoads: number
  timeoutError(targets: readonly Target<Key>[], where?: 'loader' | 'transaction' | 'queue'): Error
}

interface Turn {
  /** Makes the load wait for a slot even if the cache and the database are healthy. */
  readonly isLimited?: boolean
  /** Returns a promise that ends the wait for a slot. See `WaitOptions`. */
  readonly bypassRequested?: () => Promise<void>
  readonly onStart?: () => void
}

/** Ends a load whose value must be neither cached nor shared. As after an abort, reads that have joined load again. */
export class Discarded extends Error {
  override readonly name = 'AbortError'
}

export class LoadRunner<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: Source<Key>
  /** The entries whose loads have timed out since the last successful load. */
  readonly #timedOut = new Set<string>()
  #successes = 0
  #overloadedUntilMs = Number.NEGATIVE_INFINITY

  constructor(context: CacheContext, source: Source<Key>) {
    this.#context = context
    this.#source = source
  }

  /** Whether the database needs protection, because the cache answers few reads or the database is slow. */
  get isLimitActive(): boolean {
    const { connection, lagGuard: freshness, loadLimit, time } = this.#context
    if (connection.outageError !== undefined || freshness.isBehind()) return true
    return loadLimit.isWarmingUp || loadLimit.isThrottled || time.now() < this.#overloadedUntilMs
  }

  run(targets: readonly Target<Key>[], loader: Loader<Key, Value>, turn: Turn = {}): Promise<Value[]> {
    const { connection, loadLimit } = this.#context
    const source = this.#source
    const load = () => {
      turn.onStart?.()
      return this.#call(targets, loader, undefined)
    }
    if (!turn.isLimited && !loader.isBackground && !this.isLimitActive) return load()
    return loadLimit.run(targets[0]?.name ?? '', connection.outageError, load, {
      timeoutMs: source.loadTimeoutMs,
      timeoutError: () => source.timeoutError(targets, 'queue'),
      bypassRequested: turn.bypassRequested?.(),
    })
  }

  /** Needs no slot. The loads in the slots may be waiting for the connection or the locks of the caller. */
  runUnshared(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Value[]> {
    return this.#call(targets, loader, this.#context.transactions.isInTransaction ? 'transaction' : 'loader')
  }

  async #call(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    where: 'loader' | 'transaction' | undefined,
  ): Promise<Value[]> {
    const { time, hasEventualNamespace: hasEventual, ambientTransactions } = this.#context
    const source = this.#source
    const startMs = time.now()
    const successes = this.#successes
    const controller = new AbortController()
    let reject: (error: unknown) => void
    const timer = time.clock.setTimer(source.loadTimeoutMs, () => {
      if (where === undefined && successes === this.#successes) this.#onTimeout(targets[0]?.name ?? '')
      const error = source.timeoutError(targets, where)
      reject(error)
      controller.abort(error)
    })
    const load = () => loader.run(targets, controller.signal)
    const mayJoin = where === undefined && ambientTransactions !== undefined
    const run = () =>
      new Promise<Value[]>((resolve, fail) => {
        reject = fail
        const loading = mayJoin ? this.#outsideTransactions(load) : load()
        loading.then(resolve, fail)
      })
    source.stats.loads++
    source.runningLoads++
    try {
      const values = await (hasEventual ? runAsLoader(run) : run())
      this.#successes++
      if (this.#timedOut.size > 0) this.#timedOut.clear()
      return values
    } catch (error) {
      source.stats[error instanceof Discarded ? 'discardedLoads' : 'failedLoads']++
      throw error
    } finally {
      timer.cancel()
      source.runningLoads--
      source.stats.loadMs += time.now() - startMs
    }
  }

  /**
   * A shared load runs in the async context of the read that started it. That request may have gone on and begun a
   * transaction, which the loader would join.
   */
  async #outsideTransactions(load: () => Promise<Value[]>): Promise<Value[]> {
    const check = (): void => {
      if (this.#context.ambientTransactions?.current()) throw new Discarded()
    }
    check()
    return load().finally(check)
  }

  /** The query of a load that has timed out usually stays in the pool's queue. Unlimited, such queries pile up. */
  #onTimeout(name: string): void {
    if (this.#timedOut.size < WIDESPREAD_FAILURE_THRESHOLD) this.#timedOut.add(name)
    if (this.#timedOut.size < WIDESPREAD_FAILURE_THRESHOLD) return
    this.#overloadedUntilMs = this.#context.time.now() + FAILURE_MEMORY_MS + this.#source.loadTimeoutMs
  }
}
