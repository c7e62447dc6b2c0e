// Write-behind: `set` appends to a journal, loads read the journal first, and a background loop saves the entries in
// batches.
import { decode, encode } from '../backend/codec.js'
import { BATCH_MAX } from '../backend/connection.js'
import type { Context } from '../context.js'
import { Loop } from '../loop.js'
import type { Loader, Source, Target } from '../read/source.js'
import type { CacheKey } from '../types.js'
import type { JournalBackend, JournalEntry } from './journal.js'

const APPEND_CHARACTERS = 4 * 2 ** 20
/** An entry that `save` rejected is retried after this many intervals of `everyMs`. */
const RETRY_ROUNDS = 10
const REFUSALS_PER_ROUND = 100
/** `close` starts no further batch after this time. Unsaved entries stay in the journal. */
const CLOSE_MS = 5_000

/** Runs a write and then invalidates its keys. */
type Update<Key> = (keys: readonly Key[], write: () => Promise<void>) => Promise<void>

interface Append<Key> {
  readonly keys: Set<Key>
  readonly entries: JournalEntry[]
  readonly done: Promise<void>
  characters: number
}

export class WriteBehind<Key extends CacheKey, Value> {
  readonly #context: Context
  readonly #source: Source<Key, Value>
  readonly #journal: JournalBackend<Key, Value>
  readonly #update: Update<Key>
  /** When to try a refused entry again, by its name. */
  readonly #refused = new Map<string, number>()
  /** True after a full or a last batch. Refused entries are the oldest, so constant retries would starve the others. */
  #mayRetry = true
  #nextAppend: Append<Key> | undefined
  #appended: Promise<void> = Promise.resolve()
  #stopAtMs = Number.POSITIVE_INFINITY

  constructor(context: Context, source: Source<Key, Value>, update: Update<Key>) {
    this.#context = context
    this.#source = source
    this.#journal = source.options.writeBehind as JournalBackend<Key, Value>
    this.#update = update
    const loop = new Loop(context.time, () => this.#saveAll({ wait: false }).then(() => this.#journal.everyMs))
    loop.startAfter(this.#journal.everyMs)
    context.tasks.set(this, async () => {
      await this.#appended
      this.#stopAtMs = context.time.now() + CLOSE_MS
      await loop.stop()
      await this.#saveAll({ wait: true })
    })
  }

  /** Calls that arrive during an append are batched into the next append: one commit and one command to the store. */
  set({ key, name }: Target<Key>, value: Value): Promise<void> {
    const { namespace, options } = this.#source
    const entry = { name, text: JSON.stringify([encode(key), this.#source.prepare(key, value).payload]) }
    // A lock or a transaction belongs to one caller, so such a write cannot be batched.
    if (options.consistency === 'strong' || this.#context.transactions.isInside) {
      return this.#update([key], () => this.#journal.append(namespace, [entry]))
    }
    const append = this.#nextAppend ?? this.#newAppend()
    append.keys.add(key)
    append.entries.push(entry)
    append.characters += entry.text.length
    this.#nextAppend = append.entries.length < BATCH_MAX && append.characters < APPEND_CHARACTERS ? append : undefined
    return append.done
  }

  /** The journal is read first. In the other order, an entry that is saved between the two queries would be missed. */
  withJournal(loader: Loader<Key, Value>): Loader<Key, Value> {
    const run = async (targets: readonly Target<Key>[], signal: AbortSignal): Promise<Value[]> => {
      const unsaved = await this.#journal.newest(targets.map(({ name }) => name))
      const values = new Map(unsaved.map((entry) => [entry.name, this.#valueOf(entry)]))
      const others = targets.filter(({ name }) => !values.has(name))
      const loaded = others.length === 0 ? [] : await loader.run(others, signal)
      for (const [i, { name }] of others.entries()) values.set(name, loaded[i] as Value)
      return targets.map(({ name }) => values.get(name) as Value)
    }
    return { ...loader, run }
  }

  #newAppend(): Append<Key> {
    const done = this.#appended.then(() => {
      if (this.#nextAppend === append) this.#nextAppend = undefined
      return this.#update([...append.keys], () => this.#journal.append(this.#source.namespace, append.entries))
    })
    const append: Append<Key> = { keys: new Set(), entries: [], done, characters: 0 }
    this.#appended = done.catch(() => {})
    return append
  }

  /** A failing batch is halved until the refused entry is found. Only that entry's key waits for a retry. */
  async #saveAll({ wait }: { readonly wait: boolean }): Promise<void> {
    const { time, events, transactions } = this.#context
    const { namespace } = this.#source
    const { everyMs, maxEntries } = this.#journal
    for (let limit = maxEntries, refusals = 0; refusals < REFUSALS_PER_ROUND && time.now() < this.#stopAtMs; ) {
      for (const [name, atMs] of this.#refused) if (this.#mayRetry && time.now() >= atMs) this.#refused.delete(name)
      this.#mayRetry = false
      let taken: Target<Key>[] = []
      try {
        const hasMore = await transactions.run(() =>
          this.#journal.take({ namespace, limit, except: [...this.#refused.keys()], wait }, (tx, entries) => {
            taken = entries.map((entry) => ({ name: entry.name, key: this.#keyOf(entry) }))
            return this.#save(tx, entries)
          }),
        )
        this.#mayRetry = !hasMore || limit === maxEntries
        if (!hasMore) return
        limit = Math.min(2 * limit, maxEntries)
      } catch (cause) {
        const [first] = taken
        if (first === undefined) return events.emit({ type: 'save-failed', namespace, key: undefined, cause })
        limit = Math.ceil(taken.length / 2)
        if (taken.length > 1) continue
        refusals++
        this.#refused.set(first.name, time.now() + RETRY_ROUNDS * everyMs)
        events.emit({ type: 'save-failed', namespace, key: first.key, cause })
      }
    }
  }

  /** No call of `save` gets a key twice, because `update … from unnest(…)` would write either of the two values. */
  async #save(tx: never, entries: readonly JournalEntry[]): Promise<void> {
    const pairs = new Map<string, readonly [Key, Value]>()
    for (const [i, entry] of entries.entries()) {
      pairs.set(entry.name, [this.#keyOf(entry), this.#valueOf(entry)])
      const next = entries[i + 1]
      if (next !== undefined && !pairs.has(next.name)) continue
      await this.#journal.save(tx, [...pairs.values()])
      pairs.clear()
    }
  }

  #keyOf({ text }: JournalEntry): Key {
    return decode(JSON.parse(text)[0]) as Key
  }

  #valueOf({ text }: JournalEntry): Value {
    return this.#source.decode(JSON.parse(text)[1])
  }
}
