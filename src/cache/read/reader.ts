// Answers reads from the store, and misses from flights. Applies stale-while-revalidate and stale-if-error.

import { chunks } from '../../core/lists.js'
import { type Entry, startOf } from '../backend/entry.js'
import type { Context } from '../context.js'
import type { CacheKey } from '../types.js'
import type { Status } from './epoch.js'
import { Flights, type Miss } from './flights.js'
import { type Found, type Hit, Lookup } from './lookup.js'
import type { Outcome } from './outcome.js'
import type { Loader, Source, Target } from './source.js'

/** How many loads one `getMany` runs at once if the namespace has no `loadMany`. */
const SINGLE_LOADS_MAX = 100

export interface Answer<Value> {
  readonly value: Value
  /** Present if the store has confirmed this entry since the read began. */
  readonly entry?: Entry
}

interface Read<Key, Value> {
  readonly number: number
  readonly loader: Loader<Key, Value>
  readonly status: Status | undefined
  readonly answers: Answer<Value>[]
}

/** A miss, and its index in `answers`. */
type Unanswered<Key> = Miss<Key> & { readonly index: number }

export class Reader<Key extends CacheKey, Value> {
  readonly #context: Context
  readonly #source: Source<Key, Value>
  readonly #lookup: Lookup<Key, Value>
  readonly #flights: Flights<Key, Value>

  constructor(context: Context, source: Source<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#lookup = new Lookup(context, source)
    this.#flights = new Flights(context, source, this.#lookup)
  }

  read(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Answer<Value>[]> {
    const number = ++this.#context.reads
    return this.#lookup.find(targets.map(({ name }) => name)).then(
      (found) => {
        if (!found.hits.every(isFresh)) return this.#complete(targets, loader, number, found)
        this.#source.stats.hits += targets.length
        return found.hits
      },
      () => this.#complete(targets, loader, number, undefined),
    )
  }

  /** Answers a read for which the store lacks a fresh value. `found` is undefined if the store is down. */
  async #complete(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    number: number,
    found: Found<Value> | undefined,
  ): Promise<Answer<Value>[]> {
    const { stats, options } = this.#source
    const read: Read<Key, Value> = { number, loader, status: found?.status, answers: [] }
    const misses: Unanswered<Key>[] = []
    const expired: Unanswered<Key>[] = []
    targets.forEach((target, index) => {
      const hit = found?.hits[index]
      const isUsable = hit !== undefined && hit.expiredMs < (options.staleWhileRevalidateMs ?? 0)
      if (isUsable) read.answers[index] = hit
      if (isFresh(hit)) return
      const list = isUsable ? expired : misses
      list.push({ ...target, index, unusable: startOf(found?.texts.get(target.name)) })
    })
    stats.hits += targets.length - expired.length - misses.length
    stats.staleHits += expired.length
    stats.misses += misses.length
    if (expired.length > 0) this.#revalidate(expired, read)
    for (const part of partsFor(loader, misses)) await this.#resolve(part, read)
    return read.answers
  }

  /** Loads values for one caller, bypassing the store. The values pass through the codec, as cached values do. */
  async loadUncached(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Answer<Value>[]> {
    const source = this.#source
    const values: Value[] = []
    for (const part of chunks(targets, loader.takesMany ? targets.length : 1)) {
      values.push(...(await source.load(part, loader)))
    }
    return targets.map(({ key }, i) => ({ value: source.decode(source.prepare(key, values[i] as Value).payload) }))
  }

  async #resolve(misses: readonly Unanswered<Key>[], read: Read<Key, Value>): Promise<void> {
    if (this.#context.loadLimit.isInsideLoad) {
      const answers = await this.loadUncached(misses, read.loader)
      for (const [i, { index }] of misses.entries()) read.answers[index] = answers[i] as Answer<Value>
      return
    }
    // If a flight began too early for this read, the read joins the next flight. That one begins later, so the loop
    // ends.
    for (let left = misses; left.length > 0; left = left.filter(({ index }) => read.answers[index] === undefined)) {
      const outcomes = this.#flights.join(left, read.loader, read.status)
      await Promise.all(
        left.map(async (miss, i) => {
          const answer = await (outcomes[i] as Promise<Outcome>).then(
            (outcome) => this.#accept(outcome, read),
            (error) => this.#staleInsteadOf(error, miss),
          )
          if (answer !== undefined) read.answers[miss.index] = answer
        }),
      )
    }
  }

  /** Returns undefined if the outcome may be older than a write that ended before this read began. */
  #accept({ payload, loadedAfter, stored }: Outcome, read: Read<Key, Value>): Answer<Value> | undefined {
    if (stored !== undefined && read.number <= stored.confirmedAfter && stored.entry.epoch === read.status?.epoch) {
      return { value: this.#source.decode(payload), entry: stored.entry }
    }
    return read.number <= loadedAfter ? { value: this.#source.decode(payload) } : undefined
  }

  /** Returns a stale value or throws `error`. Rereads the entry, which may have been invalidated during the load. */
  async #staleInsteadOf(error: unknown, { key, name }: Target<Key>): Promise<Answer<Value>> {
    const { staleIfErrorMs = 0 } = this.#source.options
    const hit = staleIfErrorMs > 0 ? (await this.#lookup.find([name]).catch(() => undefined))?.hits[0] : undefined
    if (hit === undefined || hit.expiredMs >= staleIfErrorMs) throw error
    this.#source.stats.staleHits++
    this.#source.reportFailure(key, error)
    return hit
  }

  #revalidate(expired: readonly Miss<Key>[], { loader, status }: Read<Key, Value>): void {
    // Only one batch is revalidated. Later reads revalidate the other keys.
    const [misses = []] = partsFor(
      loader,
      expired.filter(({ name }) => !this.#context.flights.has(name)),
    )
    const outcomes = this.#flights.join(misses, loader, status)
    for (const [i, { key }] of misses.entries()) outcomes[i]?.catch((error) => this.#source.reportFailure(key, error))
  }
}

const isFresh = <Value>(hit: Hit<Value> | undefined): hit is Hit<Value> => hit !== undefined && hit.expiredMs < 0

const partsFor = <Item>({ takesMany }: { readonly takesMany: boolean }, items: readonly Item[]) =>
  chunks(items, takesMany ? items.length : SINGLE_LOADS_MAX)
