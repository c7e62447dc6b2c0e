// Answers reads from the store. A miss is answered by a flight: a load that all reads of the key in this process share.
// Applies stale-while-revalidate and stale-if-error.

import { HoldfastError } from '../../core/errors.js'
import { type Entry, startOf } from '../backend/entry.js'
import type { Context } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import { Flights, type Miss, type Starter } from './flights.js'
import { type Found, type Hit, Lookup } from './lookup.js'
import type { Failure, Outcome, Payload, Success } from './outcome.js'
import { type Loader, perLoad, perRound, type Source, type Target } from './source.js'
import type { Cached } from './verifier.js'

/**
 * Used with `staleIfErrorMs`. For `FAILING_MS + loadTimeoutMs` after a failed load, the loader counts as failing: reads
 * return expired values without waiting for a load.
 */
const FAILING_MS = 10_000
/** While the loader is failing, expired values are reloaded at most once in this interval. */
const RETRY_MS = 1_000

export interface Answer<Value> {
  readonly value: Value
  /** Set only if the store has returned or accepted this entry since the read began. */
  readonly entry?: Entry | undefined
  /** The value is the loader's own object, not a decoded copy. */
  readonly isOriginal?: boolean
}

interface Read<Key, Value> extends Starter<Key, Value> {
  readonly answers: Answer<Value>[]
}

/**
 * A miss, and its index in `answers`. `hasStale` is true if the key has an expired value that `staleIfErrorMs` allows.
 */
type Unanswered<Key> = Miss<Key> & { readonly index: number; readonly hasStale: boolean }

export class Reader<Key extends CacheKey, Value> {
  readonly #context: Context
  readonly #source: Source<Key, Value>
  readonly #lookup: Lookup<Key, Value>
  readonly #flights: Flights<Key, Value>
  /**
   * Set while the loader counts as failing: from a failed load until a load succeeds or `untilMs` is reached. In that
   * time, a read does not wait for a load if `staleIfErrorMs` allows it to return the expired value.
   */
  #failing: { readonly untilMs: number; retryAtMs: number } | undefined

  constructor(context: Context, source: Source<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#lookup = new Lookup(context, source)
    this.#flights = new Flights(context, source, this.#lookup)
  }

  read(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Answer<Value>[]> {
    const number = ++this.#context.reads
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

  async peek(targets: readonly Target<Key>[]): Promise<(Cached | undefined)[]> {
    const { hits } = await this.#lookup.find(targets)
    return hits.map((hit, i) => {
      if (!isFresh(hit)) return undefined
      const { freshUntilMs, payload, ttlMs } = hit.entry
      const ageMs = (ttlMs || this.#source.ttlOf((targets[i] as Target<Key>).key, hit.value)) + hit.expiredMs
      return { version: freshUntilMs, payload, ageMs: Math.max(0, ageMs) }
    })
  }

  /**
   * A transaction sees uncommitted rows. So the values that it loads are neither cached nor shared with other callers.
   */
  readInTransaction(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Answer<Value>[]> {
    const mayHit = this.#source.options.hitsInTransactions === true && !this.#context.freshness.isBehind()
    return this.readUncached(targets, loader, mayHit)
  }

  /** Loads for this caller alone, and caches nothing. */
  async readUncached(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    mayHit = false,
  ): Promise<Answer<Value>[]> {
    const source = this.#source
    const found = mayHit ? await this.#lookup.find(targets).catch(() => {}) : undefined
    const answers = targets.map(({ name }, i): Answer<Value> | undefined => {
      const hit = found?.hits[i]
      if (!isFresh(hit)) return undefined
      const names = [name, epochName(source.namespace), ...hit.entry.tags.map(tagName)]
      return this.#context.transactions.hasInvalidated(names) ? undefined : hit
    })
    const misses = targets.map((target, index) => ({ ...target, index })).filter(({ index }) => !answers[index])
    source.stats.hits += targets.length - misses.length
    source.stats.misses += misses.length
    for (const part of perLoad(loader, misses)) {
      const values = await source.load(part, loader)
      // Each value is encoded and decoded, so that the caller gets the same result as from a cache hit.
      for (const [i, { key, index }] of part.entries()) {
        answers[index] = this.#answerOf(source.prepareLoaded(key, values[i] as Value).payload)
      }
    }
    return answers as Answer<Value>[]
  }

  /** Answers a read for which the store lacks a fresh value. `found` is undefined if the store is down. */
  async #complete(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    number: number,
    found: Found<Value> | undefined,
  ): Promise<Answer<Value>[]> {
    const { stats, options, staleMs } = this.#source
    const { staleWhileRevalidateMs = 0, staleIfErrorMs = 0 } = options
    if (this.#failing !== undefined && this.#context.time.now() >= this.#failing.untilMs) this.#failing = undefined
    const usableMs = this.#failing === undefined ? staleWhileRevalidateMs : staleMs
    const read: Read<Key, Value> = { number, loader, hasStore: found !== undefined, isRetry: false, answers: [] }
    const misses: Unanswered<Key>[] = []
    const expired: Unanswered<Key>[] = []
    targets.forEach((target, index) => {
      const hit = found?.hits[index]
      const hasStale = hit !== undefined && hit.expiredMs < staleIfErrorMs
      const isUsable = hit !== undefined && hit.expiredMs < usableMs
      if (isUsable) read.answers[index] = hit
      if (isFresh(hit)) this.#source.verifier?.onHit(target.key)
      if (isFresh(hit)) return
      const list = isUsable ? expired : misses
      // The fields are copied one by one. With `...target`, many concurrent misses of one key would take twice as long.
      const { key, name } = target
      list.push({ key, name, index, hasStale, unusable: startOf(found?.texts.get(name)) })
    })
    stats.hits += targets.length - expired.length - misses.length
    stats.staleHits += expired.length
    stats.misses += misses.length
    if (expired.length > 0) this.#revalidate(expired, read)
    for (const part of perRound(loader, misses)) await this.#resolve(part, read)
    return read.answers
  }

  async #resolve(misses: readonly Unanswered<Key>[], read: Read<Key, Value>): Promise<void> {
    // If a flight began before this read, its value may be outdated, and the read tries again with the next flight. The
    // next flight begins after the read began, so its value is recent enough and the loop ends.
    read.isRetry = false
    for (let left = misses; left.length > 0; left = left.filter(({ index }) => read.answers[index] === undefined)) {
      const outcomes = this.#flights.join(left, read)
      await Promise.all(
        left.map(async (miss, i) => {
          const answer = await this.#answer(outcomes[i] as Promise<Outcome>, miss, read)
          if (answer !== undefined) read.answers[miss.index] = answer
        }),
      )
      read.isRetry = true
    }
  }

  /** Returns undefined if the read needs another flight. */
  async #answer(
    flight: Promise<Outcome>,
    miss: Unanswered<Key>,
    read: Read<Key, Value>,
  ): Promise<Answer<Value> | undefined> {
    if (miss.hasStale && !(await this.#endsInTime(flight))) {
      const stale = await this.#staleInsteadOf(this.#source.timeoutError([miss]), miss)
      if (stale !== undefined) return stale
    }
    const outcome = await flight
    if (!('error' in outcome)) return this.#accept(outcome, read)
    const isOwn = outcome.owner === read.number
    const stale = isOwn || !isAbort(outcome.error) ? await this.#staleInsteadOf(outcome.error, miss) : undefined
    if (stale === undefined && (isOwn || isShared(outcome, read))) throw outcome.error
    return stale
  }

  /**
   * Whether the flight ends within `loadTimeoutMs`. A flight can take several times as long, because it may wait for
   * other processes before it loads.
   */
  #endsInTime(flight: Promise<Outcome>): Promise<boolean> {
    return new Promise((resolve) => {
      const timer = this.#context.time.clock.setTimer(this.#source.loadTimeoutMs, () => resolve(false))
      void flight.then(() => {
        timer.cancel()
        resolve(true)
      })
    })
  }

  /**
   * Turns a flight's value into the read's answer. Returns undefined if the value may be outdated: a write may have
   * ended after the value was loaded and before this read began.
   */
  async #accept({ payload, loadedAfter, stored }: Success, read: Read<Key, Value>): Promise<Answer<Value> | undefined> {
    this.#failing = undefined
    const entry = stored !== undefined && read.number <= stored.confirmedAfter ? stored.entry : undefined
    if (read.number <= loadedAfter) return this.#answerOf(payload, entry)
    if (entry === undefined) return undefined
    const epoch = this.#context.epochOf(this.#source.namespace)
    const status = await epoch.current().catch(() => undefined)
    return entry.epoch === status?.epoch ? this.#answerOf(payload, entry) : undefined
  }

  #answerOf(payload: Payload, entry?: Entry): Answer<Value> {
    return { value: this.#source.decode(payload), entry, isOriginal: typeof payload !== 'string' }
  }

  /**
   * Returns the stored value if `staleIfErrorMs` allows it. Reads the entry again, because it may have been invalidated
   * during the load.
   */
  async #staleInsteadOf(error: unknown, target: Target<Key>): Promise<Answer<Value> | undefined> {
    const { staleIfErrorMs = 0 } = this.#source.options
    const hit = staleIfErrorMs > 0 ? (await this.#lookup.find([target]).catch(() => undefined))?.hits[0] : undefined
    if (hit === undefined || hit.expiredMs >= staleIfErrorMs) return undefined
    this.#source.stats.staleHits++
    this.#reportFailure(target.key, error)
    return hit
  }

  #reportFailure(key: Key, error: unknown): void {
    const { options, loadTimeoutMs } = this.#source
    const nowMs = this.#context.time.now()
    if (options.staleIfErrorMs && !isAbort(error)) {
      this.#failing = { untilMs: nowMs + FAILING_MS + loadTimeoutMs, retryAtMs: nowMs + RETRY_MS }
    }
    this.#source.reportFailure(key, error)
  }

  #revalidate(expired: readonly Miss<Key>[], read: Read<Key, Value>): void {
    const { flights, time } = this.#context
    // Only one batch is revalidated. Later reads revalidate the other keys.
    const [misses] = perRound(
      read.loader,
      expired.filter(({ name }) => !flights.has(name)),
    )
    if (misses === undefined) return
    if (this.#failing !== undefined) {
      if (time.now() < this.#failing.retryAtMs) return
      this.#failing.retryAtMs = time.now() + RETRY_MS
    }
    const outcomes = this.#flights.join(misses, read)
    for (const [i, { key }] of misses.entries()) {
      void outcomes[i]?.then((outcome) => {
        if ('error' in outcome) this.#reportFailure(key, outcome.error)
        else this.#failing = undefined
      })
    }
  }
}

const isAbort = (error: unknown): boolean => (error as Error | undefined)?.name === 'AbortError'

/**
 * Another read started a load, this read joined it, and the load failed. Returns true if this read gets the error too,
 * and false if this read should try again.
 *
 * If the two reads passed different loaders, this read's own loader might succeed, so this read tries again. But if its
 * second flight fails too, this read gets the error, whichever loader ran. Without that limit, many waiting reads would
 * run their failing loaders one after another.
 */
function isShared<Key, Value>(failure: Failure, read: Read<Key, Value>): boolean {
  if (read.number > failure.loadedAfter || isAbort(failure.error)) return false
  return read.isRetry || failure.origin === read.loader.origin || failure.error instanceof HoldfastError
}

const isFresh = <Value>(hit: Hit<Value> | undefined): hit is Hit<Value> => hit !== undefined && hit.expiredMs < 0
