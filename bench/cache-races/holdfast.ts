// This library in the race table and the cache benchmarks.
import { createCache } from 'holdfast/cache'
import { type RedisClient, type RedisConnection, redisCacheStore } from 'holdfast/redis'
import { type CacheLibrary, type OpenCache, type Setup, TAG, TTL_MS } from './library.js'

/** A busy machine must not turn a run into one with an outage. */
const TIMEOUT_MS = 60_000

export function openOn(redis: RedisClient | RedisConnection, { level, tagged, load }: Setup): OpenCache {
  const cache = createCache({ store: redisCacheStore(redis), storeTimeoutMs: TIMEOUT_MS })
  const rows = cache.namespace('rows', {
    load,
    ttlMs: TTL_MS,
    loadTimeoutMs: TIMEOUT_MS,
    consistency: level === 'memory' ? 'eventual' : 'read-after-write',
    ...(tagged && { tags: () => [TAG] }),
  })
  return {
    get: (key) => rows.get(key),
    getMany: (keys) => rows.getMany(keys),
    invalidate: (key) => rows.invalidate(key),
    invalidateTag: () => cache.invalidateTag(TAG),
    close: () => cache.close(),
  }
}

export const holdfast: CacheLibrary = {
  name: 'holdfast',
  hasTags: true,
  open: async (setup) => openOn(setup.redis, setup),
}
