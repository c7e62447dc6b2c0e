// Stores loaded values, unless they were invalidated during their load. If a key was invalidated, the store refuses the
// load's ticket. Tags need another check, because they come from the value and are unknown before the load. The store
// has one counter from which all tags get their versions, and that counter is read before the load. A tag whose version
// was issued after that read may have been invalidated during the load.

import { isSameCounter } from '../backend/contract.js'
import { type Entry, formatEntry } from '../backend/entry.js'
import type { Context } from '../context.js'
import { tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { Payload } from './outcome.js'
import type { Prepared, Source } from './source.js'

/** A ttl is shortened by up to this fraction, so that entries that were loaded together expire at different times. */
const JITTER = 0.1
/**
 * The store keeps a tag this much longer than its entries. So a reload still finds the version of the tag, and can tell
 * that the tag is unchanged even if other tags have changed.
 */
const TAG_EXTRA_MS = 600_000

export interface Loaded extends Prepared<Payload> {
  readonly name: string
  readonly ticket: string
  readonly grantedAtMs: number
}

/** The state of the store before the load began. */
export interface Before {
  readonly epoch: string
  readonly tagCounter: number
}

/** Returns the stored entries by name. The map is empty if the store fails. */
export async function storeLoaded<Key extends CacheKey, Value>(
  context: Context,
  { shape, staleMs, stats }: Source<Key, Value>,
  loaded: readonly Loaded[],
  { epoch, tagCounter }: Before,
): Promise<Map<string, Entry>> {
  try {
    const versions = await unchangedTags(context, loaded, tagCounter, staleMs)
    const fills = loaded
      .filter(({ tags }) => tags.every((tag) => versions.has(tag)))
      .map(({ name, ticket, grantedAtMs, ttlMs, tags, version, payload: content }) => {
        const payload = typeof content === 'string' ? content : ''
        // The ttl counts from before the load, so a slow or paused process cannot make a value older than its ttl.
        const freshUntilMs = grantedAtMs + Math.floor(ttlMs * (1 - JITTER * context.random.unit()))
        const tagVersions = tags.map((tag) => String(versions.get(tag)))
        const entry: Entry = { shape, epoch, freshUntilMs, ttlMs, version, tags, tagVersions, payload }
        // With a ttl of 0, nothing is stored. The request is still sent, because it removes the previous, expired
        // value.
        if (ttlMs === 0) return { name, ticket, entry, text: '', expiresAtMs: 0 }
        return { name, ticket, entry, text: formatEntry(entry), expiresAtMs: freshUntilMs + staleMs }
      })
    const accepted = await context.connection.call((store) => store.fill(fills))
    const entries = new Map(fills.filter((_, i) => accepted[i]).map(({ name, entry }) => [name, entry]))
    stats.discardedLoads += loaded.filter(({ ttlMs }) => ttlMs > 0).length - entries.size
    return entries
  } catch {
    return new Map()
  }
}

/** Returns the versions of the tags that are certainly unchanged since the global tag counter was `before`. */
async function unchangedTags(
  { connection }: Context,
  loaded: readonly Loaded[],
  before: number,
  staleMs: number,
): Promise<Map<string, number>> {
  const tags = [...new Set(loaded.flatMap((one) => one.tags))]
  if (tags.length === 0) return new Map()
  const keepMs = Math.ceil(Math.max(...loaded.map(({ ttlMs }) => ttlMs))) + staleMs + TAG_EXTRA_MS
  const names = tags.map(tagName)
  const { counter, versions } = await connection.call((store) => store.tagVersions(names, keepMs, before))
  if (counter < before || !isSameCounter(counter, before)) return new Map()
  // A version above `counter` was issued by an earlier counter, which the store lost before the load. So such a tag is
  // unchanged too.
  const pairs = tags.map((tag, i) => [tag, versions[i] as number] as const)
  return new Map(pairs.filter(([, version]) => version <= before || version > counter))
}
