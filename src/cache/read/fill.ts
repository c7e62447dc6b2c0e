// Stores loaded values, except those that were invalidated during their load. If a key was invalidated, the store
// refuses the load's ticket.
//
// A value must also be discarded if one of its tags was invalidated during the load. The tags are computed from the
// value, so their versions cannot be read before the load. Instead, the caller reads the store's global tag counter,
// from which all tag versions come. If a tag's version was issued after that read, the tag may have been invalidated
// during the load. Values with such a tag are not stored.

import { splitIntoChunks } from '../../core/lists.js'
import { NAMES_PER_CALL_MAX } from '../backend/batches.js'
import { isSameCounter } from '../backend/contract.js'
import { type CacheEntry, formatEntry } from '../backend/entry.js'
import type { CacheContext } from '../context.js'
import { tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { Payload } from './flight-outcome.js'
import type { NamespaceSource, PreparedValue } from './source.js'

/** A ttl is shortened by up to this fraction, so that entries that were loaded together expire at different times. */
const JITTER = 0.1
/**
 * The store keeps a tag this much longer than the entries that have the tag. When an expired entry is loaded again, the
 * tag's version still exists and proves that the tag is unchanged. For a missing tag, the store has to rely on a short
 * list of recent tag invalidations. If many unrelated tags are invalidated during the load, that list overflows and the
 * loaded value is discarded.
 */
const TAG_EXTRA_MS = 600_000

export interface LoadedValue extends PreparedValue<Payload> {
  readonly name: string
  readonly ticket: string
  readonly grantedAtMs: number
}

/** The state of the store before the load began. */
export interface StateBeforeLoad {
  readonly epoch: string
  readonly tagCounter: number
}

/** Returns the stored entries by name. The map is empty if the store fails. */
export async function storeLoadedValues<Key extends CacheKey, Value>(
  context: CacheContext,
  { shape, staleRetentionMs: staleMs, stats }: NamespaceSource<Key, Value>,
  loaded: readonly LoadedValue[],
  { epoch, tagCounter }: StateBeforeLoad,
): Promise<Map<string, CacheEntry>> {
  try {
    const versions = await unchangedTags(context, loaded, tagCounter, staleMs)
    const fills = loaded
      .filter(({ tags }) => tags.every((tag) => versions.has(tag)))
      .map(({ name, ticket, grantedAtMs, ttlMs, tags, version, payload: content }) => {
        const payload = typeof content === 'string' ? content : ''
        // The ttl is counted from the grant of the ticket, which came before the load. So a slow load or a paused
        // process cannot postpone the expiry.
        const freshUntilMs = grantedAtMs + Math.floor(ttlMs * (1 - JITTER * context.random.unit()))
        const tagVersions = tags.map((tag) => String(versions.get(tag)))
        const entry: CacheEntry = { shape, epoch, freshUntilMs, ttlMs, version, tags, tagVersions, payload }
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
  { connection }: CacheContext,
  loaded: readonly LoadedValue[],
  before: number,
  staleMs: number,
): Promise<Map<string, number>> {
  const tags = [...new Set(loaded.flatMap((one) => one.tags))]
  const keepMs = Math.ceil(Math.max(...loaded.map(({ ttlMs }) => ttlMs))) + staleMs + TAG_EXTRA_MS
  const unchanged = new Map<string, number>()
  for (const part of splitIntoChunks(tags, NAMES_PER_CALL_MAX)) {
    const names = part.map(tagName)
    const { counter, versions } = await connection.call((store) => store.tagVersions(names, keepMs, before))
    if (counter < before || !isSameCounter(counter, before)) return new Map()
    // The store can lose its counter and start a new counter at a lower value. A version above `counter` comes from
    // such a lost counter. The check above shows that the counter was not lost during the load. So such a version was
    // issued before the load, and its tag is unchanged too.
    for (const [i, version] of versions.entries()) {
      if (version <= before || version > counter) unchanged.set(part[i] as string, version)
    }
  }
  return unchanged
}
