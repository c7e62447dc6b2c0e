// Answers reads from the store. A miss is answered by a flight: a load that all reads of the key in this process share.
// Applies stale-while-revalidate and stale-if-error.

import { HoldfastError } from '../../core/errors.js'
import { waitAtMost } from '../../core/time-limit.js'
import { type CacheEntry, identifyingPrefix } from '../backend/entry.js'
import type { CacheContext } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { EpochStatus } from './epoch-tracker.js'
import type { FlightFailure, FlightOutcome, FlightSuccess, Payload } from './flight-outcome.js'
import { type CacheMiss, type InitiatingRead, SingleFlight } from './flights.js'
import { LoadFailureTracker } from './load-failure-tracker.js'
import { Discarded } from './load-runner.js'
import { type CacheHit, EntryLookup, type LookupResult } from './lookup.js'
import {
  type Loader,
  type NamespaceSource,
  splitIntoConcurrentRounds,
  splitPerLoaderCall,
  type Target,
} from './source.js'
import type { PeekedEntry } from './verifier.js'

export interface ReadResult<Value> {
  readonly value: Value
  /** Set only if the store has returned or accepted this entry since the read began. */
  readonly entry?: CacheEntry | undefined
  /** The value is the loader's own object, not a decoded copy. */
  readonly isLoaderObject?: boolean
}

interface Read<Key, Value> extends InitiatingRead<Key, Value> {
  readonly answers: ReadResult<Value>[]
}

/**
 * A miss, and its index in `answers`. `hasStale` is true if the key has an expired value that `staleIfErrorMs` allows.
 * `firstAbortMs` is when this miss first saw the load of another read abort.
 */
type Unanswered<Key> = CacheMiss<Key> & { readonly index: number; readonly hasStale: boolean; firstAbortMs?: number }

export class StoreReader<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: NamespaceSource<Key, Value>
  readonly #lookup: EntryLookup<Key, Value>
  readonly #flights: SingleFlight<Key, Value>
  readonly #failures: LoadFailureTracker

  constructor(context: CacheContext, source: NamespaceSource<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#lookup = new EntryLookup(context, source)
    this.#flights = new SingleFlight(context, source, this.#lookup)
    this.#failures = new LoadFailureTracker(context.time, source.loadTimeoutMs)
  }

  read(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<ReadResult<Value>[]> {
    const number = ++this.#context.lastReadNumber
    return this.#lookup.find(targets).then(
      (found) => {
        if (!found.hits.every(isFresh)) return this.#complete(targets, loader, number, found)
        const { stats, verifier } = this.#source
        stats.hits += targets.length
        if (verifier !== undefined) for (const { key } of targets) verifier.onHit(key)
        return found.hits
      },
      () => this.#complete(targets, loader, number, undefined),
    )
  }

  async peek(targets: readonly Target<Key>[]): Promise<(PeekedEntry | undefined)[]> {
    const { hits } = await this.#lookup.find(targets)
    return hits.map((hit, i) => {
      if (!isFresh(hit)) return undefined
      const { freshUntilMs, payload, ttlMs } = hit.entry
      const ageMs = (ttlMs || this.#source.computeTtlMs((targets[i] as Target<Key>).key, hit.value)) + hit.msSinceExpiry
      return { version: freshUntilMs, payload, ageMs: Math.max(0, ageMs) }
    })
  }

  /** Loads as during an outage of the store: concurrent reads share a load, and nothing is cached. */
  async readWithoutStore(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<ReadResult<Value>[]> {
    const number = ++this.#context.lastReadNumber
    await Promise.resolve() // lets the other reads of this tick begin before the load, so that they can use its value
    return this.#complete(targets, loader, number, undefined)
  }

  /**
   * Neither caches the loaded values nor shares them with other callers. That is needed in a transaction, which sees
   * uncommitted rows, and for ambiguous keys. `maxFallbackLoads` does not apply. The keys load one at a time if there
   * is no `loadMany`, or if two of them are equal apart from their symbols.
   */
  async readUnshared(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<ReadResult<Value>[]> {
    const source = this.#source
    const mayHit = source.options.hitsInTransactions === true && !this.#context.lagGuard.isBehind()
    const found = mayHit ? await this.#lookup.find(targets).catch(() => {}) : undefined
    const answers = targets.map(({ name, isAmbiguous }, i): ReadResult<Value> | undefined => {
      const hit = found?.hits[i]
      if (!isFresh(hit) || isAmbiguous) return undefined
      const names = [name, epochName(source.namespace), ...hit.entry.tags.map(tagName)]
      return this.#context.transactions.hasInvalidated(names) ? undefined : hit
    })
    const misses = targets.map((target, index) => ({ ...target, index })).filter(({ index }) => !answers[index])
    for (const [i, { key }] of targets.entries()) if (answers[i]) source.verifier?.onHit(key)
    source.stats.hits += targets.length - misses.length
    source.stats.misses += misses.length
    for (const part of splitPerLoaderCall(loader, misses)) {
      const values = await source.loadRunner.runUnshared(part, loader)
      // Each value is encoded and decoded, so that the caller gets the same result as from a cache hit.
      for (const [i, { key, index }] of part.entries()) {
        answers[index] = this.#answerOf(source.prepareLoaded(key, values[i] as Value).payload)
      }
    }
    return answers as ReadResult<Value>[]
  }

  /** Answers a read for which the store lacks a fresh value. `found` is undefined if the store is not used. */
  #complete(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    number: number,
    found: LookupResult<Value> | undefined,
  ): Promise<ReadResult<Value>[]> {
    const { stats, options } = this.#source
    const { staleWhileRevalidateMs = 0, staleIfErrorMs = 0 } = options
    const read: Read<Key, Value> = {
      readNumber: number,
      loader,
      usesStore: found !== undefined,
      isRetry: false,
      answers: [],
    }
    const misses: Unanswered<Key>[] = []
    const expired: Unanswered<Key>[] = []
    targets.forEach((target, index) => {
      const hit = found?.hits[index]
      if (hit !== undefined && hit.msSinceExpiry < 0) {
        read.answers[index] = hit
        this.#source.verifier?.onHit(target.key)
        return
      }
      const expiredMs = hit?.msSinceExpiry ?? Number.POSITIVE_INFINITY
      // The fields are copied one by one. With `...target`, many concurrent misses of one key would take twice as long.
      const { key, name } = target
      const miss = {
        key,
        name,
        index,
        hasStale: expiredMs < staleIfErrorMs,
        unusable: identifyingPrefix(found?.texts.get(name)),
      }
      if (
        hit !== undefined &&
        (expiredMs < staleWhileRevalidateMs || (miss.hasStale && this.#failures.decideToServeStale(miss)))
      ) {
        read.answers[index] = hit
        expired.push(miss)
      } else misses.push(miss)
    })
    stats.hits += targets.length - expired.length - misses.length
    stats.staleHits += expired.length
    stats.misses += misses.length
    if (expired.length > 0) this.#revalidate(expired, read)
    return this.#resolve(misses, read)
  }

  /**
   * Completes the read's answers with the outcomes of flights. Thousands of reads can wait here for one cold key, and
   * their promises are most of the cost, so this path has as few async functions as possible.
   */
  async #resolve(misses: readonly Unanswered<Key>[], read: Read<Key, Value>): Promise<ReadResult<Value>[]> {
    const { answers, loader } = read
    for (const part of splitIntoConcurrentRounds(loader, misses)) {
      // If a flight began before this read, its value may be outdated, and the read tries again with the next flight.
      // The next flight begins after the read began, so its value is recent enough and the loop ends.
      read.isRetry = false
      for (let left = part; left.length > 0; left = left.filter(({ index }) => answers[index] === undefined)) {
        const outcomes = this.#flights.joinOrStart(left, read)
        const pending = left.map((miss, i, all) =>
          this.#answer(outcomes[i] as Promise<FlightOutcome>, miss, loader.takesMany ? all : [miss], read),
        )
        const results = pending.length === 1 ? [await pending[0]] : await Promise.all(pending)
        left.forEach(({ index }, i) => {
          const answer = results[i]
          if (answer !== undefined) answers[index] = answer
        })
        read.isRetry = true
      }
    }
    return answers
  }

  /** Returns undefined if the read needs another flight. */
  async #answer(
    flight: Promise<FlightOutcome>,
    miss: Unanswered<Key>,
    batch: readonly CacheMiss<Key>[],
    read: Read<Key, Value>,
  ): Promise<ReadResult<Value> | undefined> {
    const startMs = this.#context.time.now()
    if (miss.hasStale && !(await this.#endsInTime(flight))) {
      const stale = await this.#staleInsteadOf(this.#source.timeoutError([miss]), miss, batch, startMs)
      if (stale !== undefined) return stale
    }
    const outcome = await flight
    if (!('error' in outcome)) {
      this.#failures.recordSuccess(miss.name)
      return outcome.shape === this.#source.shape ? this.#accept(outcome, read) : undefined
    }
    const isOwn = outcome.owner === read.readNumber
    const isOthersAbort = !isOwn && isAbort(outcome.error)
    if (isOthersAbort && this.#retriesAfterAbort(outcome.error, miss)) return undefined
    // Unlike an abort, a timeout makes later reads return the stale value without waiting.
    const reported = isOthersAbort ? this.#source.timeoutError([miss]) : outcome.error
    const stale = await this.#staleInsteadOf(reported, miss, batch, startMs)
    if (stale === undefined && (isOwn || isShared(outcome, read))) throw outcome.error
    return stale
  }

  /**
   * An abort usually means that the caller that started the load has cancelled, so the other reads retry. But during
   * an outage, a loader with its own timeout aborts every time, and the reads would fail one by one, each after a load
   * of its own. So they try again only for `loadTimeoutMs`. A discarded load has not failed, and does not count.
   * Reads that are too rare to overlap never get here: each waits for its own aborted load, even with a stale value.
   */
  #retriesAfterAbort(abort: unknown, miss: Unanswered<Key>): boolean {
    if (abort instanceof Discarded) return true
    const nowMs = this.#context.time.now()
    miss.firstAbortMs ??= nowMs
    return nowMs - miss.firstAbortMs < this.#source.loadTimeoutMs
  }

  /**
   * Whether the flight ends within `loadTimeoutMs`. A flight can take several times as long, because it may wait for
   * other processes before it loads.
   */
  async #endsInTime(flight: Promise<FlightOutcome>): Promise<boolean> {
    return (await waitAtMost(this.#context.time.clock, this.#source.loadTimeoutMs, flight)) !== undefined
  }

  /**
   * Turns a flight's value into the read's answer. Returns undefined if the value may be outdated: a write may have
   * ended after the value was loaded and before this read began.
   */
  #accept(
    { payload, loadedAfter, stored }: FlightSuccess,
    read: Read<Key, Value>,
  ): ReadResult<Value> | undefined | Promise<ReadResult<Value> | undefined> {
    const entry = stored !== undefined && read.readNumber <= stored.confirmedAfter ? stored.entry : undefined
    if (read.readNumber <= loadedAfter) return this.#answerOf(payload, entry)
    // While a follower is behind, the store lacks invalidations, so its confirmation proves nothing.
    if (entry === undefined || (!read.usesStore && this.#context.lagGuard.isBehind())) return undefined
    const epoch = this.#context.epochTrackerFor(this.#source.namespace)
    const ifCurrent = (status?: EpochStatus) =>
      entry.epoch === status?.epoch ? this.#answerOf(payload, entry) : undefined
    const known = epoch.statusIfTrusted(this.#context.time.now())
    return known === undefined ? epoch.fetchStatus().then(ifCurrent, () => undefined) : ifCurrent(known)
  }

  #answerOf(payload: Payload, entry?: CacheEntry): ReadResult<Value> {
    return { value: this.#source.decode(payload), entry, isLoaderObject: typeof payload !== 'string' }
  }

  /**
   * Returns the stored value if `staleIfErrorMs` allows it. Reads the entry again, because it may have been invalidated
   * during the load.
   */
  async #staleInsteadOf(
    error: unknown,
    miss: CacheMiss<Key>,
    batch: readonly CacheMiss<Key>[],
    startMs: number,
  ): Promise<ReadResult<Value> | undefined> {
    const { staleIfErrorMs = 0 } = this.#source.options
    if (staleIfErrorMs === 0 || this.#context.lagGuard.isBehind()) return undefined
    const hit = (await this.#lookup.find([miss]).catch(() => undefined))?.hits[0]
    if (hit === undefined || hit.msSinceExpiry >= staleIfErrorMs) return undefined
    this.#source.stats.staleHits++
    this.#reportFailure(error, miss, batch, startMs)
    return hit
  }

  #reportFailure(error: unknown, miss: CacheMiss<Key>, batch: readonly CacheMiss<Key>[], startMs: number): void {
    if (!isAbort(error)) this.#failures.recordFailure(miss, batch, this.#context.time.now() - startMs)
    this.#source.reportFailure(miss.key, error)
  }

  #revalidate(expired: readonly CacheMiss<Key>[], read: Read<Key, Value>): void {
    const { flights, time } = this.#context
    const { takesMany } = read.loader
    const startMs = time.now()
    const idle = expired.filter(({ name }) => !flights.has(name))
    const loads = this.#failures.takeDueLoads(idle, takesMany)
    // Single loads are started together, so that they need only one request for their tickets.
    for (const misses of takesMany ? loads : [loads.flat()]) {
      const outcomes = this.#flights.joinOrStart(misses, read)
      for (const [i, miss] of misses.entries()) {
        void outcomes[i]?.then((outcome) => {
          if ('error' in outcome) this.#reportFailure(outcome.error, miss, takesMany ? misses : [miss], startMs)
          else this.#failures.recordSuccess(miss.name)
        })
      }
    }
  }
}

const isAbort = (error: unknown): boolean => (error as Error | undefined)?.name === 'AbortError'

/**
 * Another read started a load, this read joined it, and the load failed. Returns true if this read gets the error too,
 * and false if this read should try again.
 *
 * If the two reads passed different loaders, or if the load had other keys too, this read's own load might succeed. So
 * this read tries again. But if its second flight fails too, this read gets the error, whichever loader ran. Without
 * that limit, many waiting reads would run their failing loaders one after another.
 */
function isShared<Key, Value>(failure: FlightFailure, read: Read<Key, Value>): boolean {
  if (read.readNumber > failure.loadedAfter) return false
  if (read.isRetry || failure.error instanceof HoldfastError) return true
  return failure.origin === read.loader.origin && !failure.isOfBatch
}

const isFresh = <Value>(hit: CacheHit<Value> | undefined): hit is CacheHit<Value> =>
  hit !== undefined && hit.msSinceExpiry < 0
