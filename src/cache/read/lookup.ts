// Reads entries from the store and validates them. An entry is valid if it has the current epoch, and if the versions
// of its tags are unchanged.

import { type Entry, parseEntry } from '../backend/entry.js'
import type { Context } from '../context.js'
import { tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { Epoch, Status } from './epoch.js'
import type { Source } from './source.js'

const KNOWN_TAGS_MAX = 10_000

type Texts = ReadonlyMap<string, string | undefined>

export interface Hit<Value> {
  readonly value: Value
  readonly entry: Entry
  /** How long ago the ttl ended. Negative while the value is fresh. */
  readonly expiredMs: number
}

export interface Found<Value> {
  readonly status: Status
  readonly texts: Texts
  readonly hits: (Hit<Value> | undefined)[]
}

export class Lookup<Key extends CacheKey, Value> {
  readonly #context: Context
  readonly #source: Source<Key, Value>
  readonly #epoch: Epoch
  /** The tag names of recently read entries. Reading the tags together with their entry saves a round trip. */
  readonly #knownTags = new Map<string, readonly string[]>()

  constructor(context: Context, source: Source<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#epoch = context.epochOf(source.namespace)
  }

  /** Rejects if the store is down. */
  find(names: readonly string[]): Promise<Found<Value>> {
    const { connection, time } = this.#context
    const status = this.#epoch.known(time.roughNow())
    const reading = connection.read(this.#knownTags.size === 0 ? names : this.#withKnownTags(names))
    if (status !== undefined) return reading.then((texts) => this.validate(names, texts, status))
    return Promise.all([reading, this.#epoch.ask()]).then((answers) => this.validate(names, ...answers))
  }

  /** Decodes the valid entries among `texts`. Returns a promise only if it has to read tags that `texts` lacks. */
  validate(names: readonly string[], texts: Texts, status: Status): Found<Value> | Promise<Found<Value>> {
    const unread: string[] = []
    const entries = names.map((name) => {
      const entry = parseEntry(texts.get(name))
      if (entry?.epoch !== status.epoch) return undefined
      if (entry.tags.length > 0) this.#collectUnreadTags(name, entry, texts, unread)
      return entry
    })
    if (unread.length === 0) return this.#decode(entries, status, texts, texts)
    return this.#context.connection.read(unread).then((later) => this.#decode(entries, status, texts, later))
  }

  #decode(entries: readonly (Entry | undefined)[], status: Status, texts: Texts, later: Texts): Found<Value> {
    const versionOf = (tag: string) => (later.has(tag) ? later : texts).get(tag)
    const storeNowMs = status.storeMs + this.#context.time.now() - status.answeredMs
    const hits = entries.map((entry) => {
      if (entry === undefined) return undefined
      if (entry.tags.some((tag, i) => versionOf(tagName(tag)) !== entry.tagVersions[i])) return undefined
      try {
        return { value: this.#source.decode(entry.payload), entry, expiredMs: storeNowMs - entry.freshUntilMs }
      } catch {
        return undefined // the entry was written with another codec, and the next load replaces it
      }
    })
    return { status, texts, hits }
  }

  #withKnownTags(names: readonly string[]): string[] {
    const all = [...names]
    for (const name of names) for (const tag of this.#knownTags.get(name) ?? []) all.push(tag)
    return all
  }

  #collectUnreadTags(name: string, entry: Entry, texts: Texts, unread: string[]): void {
    const tags = entry.tags.map(tagName)
    if (this.#knownTags.has(name) && tags.every((tag) => texts.has(tag))) return
    for (const tag of tags) if (!texts.has(tag)) unread.push(tag)
    if (this.#knownTags.size >= KNOWN_TAGS_MAX) this.#knownTags.clear()
    // The tags are cloned, because V8 would keep the entry's whole text alive for a substring.
    this.#knownTags.set(name, structuredClone(tags))
  }
}
