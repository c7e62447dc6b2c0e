// This library in the race table and the cache benchmarks.
import { createCache } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { type CacheLibrary, TAG, TTL_MS } from './library.js'

/** A busy machine must not turn a run into one with an outage. */
const TIMEOUT_MS = 60_000

export const holdfast: CacheLibrary = {
  name: 'holdfast',
  hasTags: true,
  async open({ redis, level, tagged, load }) {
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
  },
}
