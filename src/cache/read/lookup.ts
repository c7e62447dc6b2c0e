// Reads entries from the store and validates them. A valid entry has the current epoch and the current versions of its
// tags. Its shape (`shapeVersion`, codec and `types`), tags and ttl must also agree with the namespace's options in this
// process. They can disagree if another version of the application wrote the entry.

import { type CacheEntry, parseEntryForShape } from '../backend/entry.js'
import type { CacheContext } from '../context.js'
import { tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { EpochStatus, EpochTracker } from './epoch-tracker.js'
import type { NamespaceSource, Target } from './source.js'

/** The maps `#knownTags` and `#judged` are each cleared when they reach this size. */
const KNOWN_ENTRIES_MAX = 10_000
/** `#knownTags` is also cleared when it holds this many tag names in total. */
const KNOWN_TAGS_MAX = 50_000
/** Allows for different clocks when two processes compute a ttl from the time. */
const SKEW_MS = 1_000

type Texts = ReadonlyMap<string, string | undefined>

export interface CacheHit<Value> {
  readonly value: Value
  readonly entry: CacheEntry
  /** How long ago the ttl ended. Negative while the value is fresh. */
  readonly msSinceExpiry: number
}

export interface LookupResult<Value> {
  readonly status: EpochStatus
  readonly texts: Texts
  readonly hits: (CacheHit<Value> | undefined)[]
}

export class EntryLookup<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: NamespaceSource<Key, Value>
  readonly #epoch: EpochTracker
  /** The tag names of recently read entries. Reading the tags together with their entry saves a round trip. */
  readonly #knownTags = new Map<string, readonly string[]>()
  #knownTagCount = 0
  readonly #judged = new Map<string, { freshUntilMs: number; tagCount: number; excessMs: number }>()

  constructor(context: CacheContext, source: NamespaceSource<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#epoch = context.epochTrackerFor(source.namespace)
  }

  /** Rejects if the store is down. */
  find(targets: readonly Target<Key>[]): Promise<LookupResult<Value>> {
    const { connection, time } = this.#context
    const names = targets.map(({ name }) => name)
    const status = this.#epoch.statusIfTrusted(time.roughNow())
    const reading = connection.read(this.#knownTags.size === 0 ? names : this.#withKnownTags(names))
    if (status !== undefined) return reading.then((texts) => this.validate(targets, texts))
    return Promise.all([reading, this.#epoch.fetchStatus()]).then(([texts]) => this.validate(targets, texts))
  }

  /** Decodes the valid entries among `texts`. Returns a promise only if it has to ask the store for more. */
  validate(targets: readonly Target<Key>[], texts: Texts): LookupResult<Value> | Promise<LookupResult<Value>> {
    const unread: string[] = []
    const entries = targets.map(({ name }) => {
      const entry = parseEntryForShape(texts.get(name), this.#source.shape)
      if (entry === undefined) return undefined
      if (entry.tags.length > 0) this.#collectUnreadTags(name, entry, texts, unread)
      return entry
    })
    if (unread.length === 0) return this.#withStatus(targets, entries, texts, texts)
    return this.#context.connection.read(unread).then((later) => this.#withStatus(targets, entries, texts, later))
  }

  /**
   * Checks the entries against the epoch and the tag versions, and decodes them. If the connection broke while the
   * entries were read, the store may have restarted and begun a new epoch. In that case this method fetches the epoch
   * before it checks the entries. It also does so if the epoch was last fetched too long ago.
   */
  #withStatus(
    targets: readonly Target<Key>[],
    entries: readonly (CacheEntry | undefined)[],
    texts: Texts,
    later: Texts,
  ): LookupResult<Value> | Promise<LookupResult<Value>> {
    const { time } = this.#context
    const versionOf = (tag: string) => (later.has(tag) ? later : texts).get(tag)
    const decode = (status: EpochStatus, nowMs: number): LookupResult<Value> => {
      const storeNowMs = status.storeTimeMs + nowMs - status.receivedAtMs
      const hits = entries.map((entry, i) => {
        if (entry?.epoch !== status.epoch) return undefined
        if (entry.tags.some((tag, i) => versionOf(tagName(tag)) !== entry.tagVersions[i])) return undefined
        return this.#hit(targets[i] as Target<Key>, entry, storeNowMs)
      })
      return { status, texts, hits }
    }
    const nowMs = time.now()
    const status = this.#epoch.statusIfTrusted(nowMs)
    return status === undefined
      ? this.#epoch.fetchStatus().then((asked) => decode(asked, time.now()))
      : decode(status, nowMs)
  }

  #hit(target: Target<Key>, stored: CacheEntry, storeNowMs: number): CacheHit<Value> | undefined {
    try {
      const value = this.#source.decode(stored.payload)
      const excessMs = this.#source.hasComputedTtlOrTags
        ? this.#judgeOnce(target, stored, value, storeNowMs)
        : this.#judge(target, stored, value, storeNowMs)
      if (Number.isNaN(excessMs)) return undefined
      const entry = excessMs === 0 ? stored : { ...stored, freshUntilMs: stored.freshUntilMs - excessMs }
      return { value, entry, msSinceExpiry: storeNowMs - entry.freshUntilMs }
    } catch {
      return undefined // the codec, `tags` or `ttlMs` threw: treat the entry as a miss, so that a load replaces it
    }
  }

  /**
   * Compares an entry with the options of this process. Returns the ms to subtract from the entry's ttl, or NaN if the
   * entry counts as a miss.
   *
   * An entry is a miss if it lacks a tag that the `tags` option returns, or if its ttl is longer than a fixed `ttlMs`.
   * If `ttlMs` is a function, its result may differ on each call, so a longer ttl does not make the entry a miss. The
   * entry's ttl is only shortened to the function's result. A function such as `expiresAt - Date.now()` returns less as
   * the entry ages. So if the result covers the entry's remaining time, the entry's age is not subtracted from it.
   */
  #judge({ key }: Target<Key>, entry: CacheEntry, value: Value, storeNowMs: number): number {
    const source = this.#source
    if (source.options.tags !== undefined) {
      const stored = new Set(entry.tags)
      if (source.computeTags(key, value).some((tag) => !stored.has(tag))) return Number.NaN
    }
    const ttlMs = source.computeTtlMs(key, value)
    const excessMs = Math.max(0, entry.ttlMs - ttlMs)
    if (!(excessMs > 0)) return excessMs
    if (typeof source.options.ttlMs !== 'function') return Number.NaN
    const beyondMs = entry.freshUntilMs - storeNowMs - ttlMs
    return ttlMs > 0 && beyondMs <= SKEW_MS ? Math.max(0, beyondMs) : excessMs
  }

  /** Remembers the result of `#judge` for each entry, so that most hits do not call the user's functions. */
  #judgeOnce(target: Target<Key>, entry: CacheEntry, value: Value, storeNowMs: number): number {
    const { freshUntilMs, tags } = entry
    const known = this.#judged.get(target.name)
    if (known?.freshUntilMs === freshUntilMs && known.tagCount === tags.length) return known.excessMs
    const excessMs = this.#judge(target, entry, value, storeNowMs)
    if (this.#judged.size >= KNOWN_ENTRIES_MAX) this.#judged.clear()
    if (!Number.isNaN(excessMs)) this.#judged.set(target.name, { freshUntilMs, tagCount: tags.length, excessMs })
    return excessMs
  }

  #withKnownTags(names: readonly string[]): string[] {
    const all = [...names]
    for (const name of names) for (const tag of this.#knownTags.get(name) ?? []) all.push(tag)
    return all
  }

  #collectUnreadTags(name: string, entry: CacheEntry, texts: Texts, unread: string[]): void {
    const tags = entry.tags.map(tagName)
    if (this.#knownTags.has(name) && tags.every((tag) => texts.has(tag))) return
    for (const tag of tags) if (!texts.has(tag)) unread.push(tag)
    if (this.#knownTags.size >= KNOWN_ENTRIES_MAX || this.#knownTagCount >= KNOWN_TAGS_MAX) {
      this.#knownTags.clear()
      this.#knownTagCount = 0
    }
    this.#knownTagCount += tags.length - (this.#knownTags.get(name)?.length ?? 0)
    // Each tag is cut from the entry's text, and V8 keeps a whole string in memory while a substring of it is in use.
    // Cloning the tags lets V8 free the text.
    this.#knownTags.set(name, structuredClone(tags))
  }
}
