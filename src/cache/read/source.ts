// Calls the functions that the user gave to a namespace, such as its loaders. Checks their results and counts the
// loads.

import { Buffer } from 'node:buffer'
import { checkDuration, checkFunction } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { decode, encode } from '../backend/codec.js'
import type { Context } from '../context.js'
import { LoadTimeoutError, NotCacheableError } from '../errors.js'
import { entryNames, tagText } from '../names.js'
import { DURATION_RANGE } from '../options.js'
import type { CacheKey, Load, NamespaceOptions, NamespaceStats } from '../types.js'

const NOT_FOUND_TTL_MS = 10_000
const LARGE_BYTES = 2 ** 20
const VALUE_BYTES_MAX = 16 * 2 ** 20

/** A key, and the name of its entry in the store. */
export interface Target<Key> {
  readonly key: Key
  readonly name: string
}

export interface Loader<Key, Value> {
  /** Whether `run` takes more than one key. */
  readonly takesMany: boolean
  /** Returns the values in the order of the keys. */
  run(targets: readonly Target<Key>[], signal: AbortSignal): Promise<Value[]>
}

/** A value that is ready to be stored. */
export interface Prepared {
  readonly payload: string
  readonly ttlMs: number
  readonly tags: readonly string[]
  readonly version: string
}

export class Source<Key extends CacheKey, Value> {
  readonly namespace: string
  readonly options: NamespaceOptions<Key, Value>
  readonly loadTimeoutMs: number
  /** How long an entry is kept after its ttl. */
  readonly staleMs: number
  readonly stats: Record<keyof NamespaceStats, number> = {
    memoryHits: 0,
    hits: 0,
    staleHits: 0,
    misses: 0,
    loads: 0,
    loadMs: 0,
    failedLoads: 0,
    discardedLoads: 0,
    invalidations: 0,
  }
  readonly nameOf: (key: unknown) => string
  readonly #context: Context

  constructor(context: Context, namespace: string, options: NamespaceOptions<Key, Value>) {
    this.#context = context
    this.namespace = namespace
    this.options = options
    this.nameOf = entryNames(namespace)
    this.loadTimeoutMs = Math.ceil(options.loadTimeoutMs ?? 5_000)
    this.staleMs = Math.floor(Math.max(options.staleWhileRevalidateMs ?? 0, options.staleIfErrorMs ?? 0))
  }

  /** Copies an object key, because the caller may change the object before the loader gets it. */
  target(key: Key): Target<Key> {
    return { name: this.nameOf(key), key: typeof key === 'object' ? Object.assign({}, key) : key }
  }

  /** Returns the loader for a single key: `load` if given, otherwise the namespace's `load` or `loadMany`. */
  loaderForOne(load = this.options.load): Loader<Key, Value> {
    if (load === undefined && this.options.loadMany !== undefined) return this.loaderForMany()
    if (load === undefined) {
      const advice = `give the namespace "${this.namespace}" load or loadMany, or pass a loader to get`
      throw new InvalidArgumentError('load', load, `is missing: ${advice}`)
    }
    checkFunction('load', load)
    return { takesMany: false, run: (targets, signal) => Promise.all(targets.map(({ key }) => load(key, { signal }))) }
  }

  loaderForMany(): Loader<Key, Value> {
    const { loadMany } = this.options
    if (loadMany === undefined) return this.loaderForOne()
    return { takesMany: true, run: (targets, signal) => this.#loadMany(loadMany, targets, signal) }
  }

  /** Calls a loader once, within `loadTimeoutMs`. */
  async load(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<Value[]> {
    const { time } = this.#context
    const startMs = time.now()
    const controller = new AbortController()
    let reject: (error: unknown) => void
    const timer = time.clock.setTimer(this.loadTimeoutMs, () => {
      const error = new LoadTimeoutError(this.namespace, targets[0]?.key ?? '', this.loadTimeoutMs)
      reject(error)
      controller.abort(error)
    })
    this.stats.loads++
    try {
      return await new Promise((resolve, fail) => {
        reject = fail
        loader.run(targets, controller.signal).then(resolve, fail)
      })
    } catch (error) {
      this.stats.failedLoads++
      throw error
    } finally {
      timer.cancel()
      this.stats.loadMs += time.now() - startMs
    }
  }

  prepare(key: Key, value: Value): Prepared {
    const { ttlMs: ttl = 60_000, tags, version } = this.options
    const isFound = value !== null && value !== undefined
    const longestMs = isFound ? Number.POSITIVE_INFINITY : NOT_FOUND_TTL_MS
    return {
      payload: this.#encode(key, value),
      ttlMs:
        typeof ttl === 'number'
          ? Math.min(ttl, longestMs)
          : checkDuration('the result of ttlMs', ttl(value, key), DURATION_RANGE),
      tags: isFound && tags !== undefined ? tagTexts(tags(value, key)) : [],
      version: isFound && version !== undefined ? versionText(version(value)) : '',
    }
  }

  decode(payload: string): Value {
    return decode(payload, this.options.codec) as Value
  }

  /** Emits `load-failed` for an error that is not thrown to any caller. */
  reportFailure(key: Key, cause: unknown): void {
    this.#context.events.emit({ type: 'load-failed', namespace: this.namespace, key, cause })
  }

  #encode(key: Key, value: Value): string {
    const payload = encode(value, this.options.codec)
    const bytes = Buffer.byteLength(payload)
    if (bytes > VALUE_BYTES_MAX) throw new NotCacheableError('', `it takes ${bytes} bytes, and the limit is 16 MiB`)
    if (bytes > LARGE_BYTES) this.#context.events.emit({ type: 'large-value', namespace: this.namespace, key, bytes })
    return payload
  }

  async #loadMany(
    loadMany: Load<readonly Key[], Iterable<readonly [Key, Value]>>,
    targets: readonly Target<Key>[],
    signal: AbortSignal,
  ): Promise<Value[]> {
    const keys = targets.map(({ key }) => key)
    const pairs = await loadMany(keys, { signal })
    const refusal = (got: unknown) => new InvalidArgumentError('loadMany', got, 'must return [key, value] pairs')
    if (typeof pairs?.[Symbol.iterator] !== 'function') throw refusal(pairs)
    const values = new Map<string, Value>()
    for (const pair of pairs) {
      if (!Array.isArray(pair) || pair.length !== 2) throw refusal(pair)
      values.set(this.nameOf(pair[0]), pair[1])
    }
    return targets.map(({ name }) => values.get(name) as Value)
  }
}

function tagTexts(tags: unknown): string[] {
  if (!Array.isArray(tags)) throw new InvalidArgumentError('tags', tags, 'must return an array of strings')
  return [...new Set(tags.map(tagText))].sort()
}

/** Digits in a string are accepted, because pg returns a bigint column that way. */
function versionText(version: unknown): string {
  if (/^\d+$/.test(String(version))) return String(BigInt(String(version)))
  throw new InvalidArgumentError('version', version, 'must return a whole number, 0 or more')
}
