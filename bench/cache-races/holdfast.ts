// Holdfast's adapter for the race tests and the cache benchmarks. The other libraries' adapters are in peers/caches.ts.
import { createCache } from 'holdfast/cache'
import { type RedisClient, type RedisConnection, redisCacheStore } from 'holdfast/redis'
import { type CacheLibrary, type OpenCache, type Setup, TAG, TTL_MS } from './library.js'

/** Long enough that the cache does not mistake a busy machine for an outage of Redis or the database. */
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
