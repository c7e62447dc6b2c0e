// Hits in process memory. Holdfast keeps its copies in step with Redis meanwhile; the others have no second level.
import type { CacheLibrary } from '../cache-races/library.js'
import { ONE, type Rates } from '../harness/benchmark.js'
import { type Hits, hits } from '../measure/cache.js'
import { localRedis } from '../measure/redis.js'
import { lruCache } from '../peers/caches.js'
import { areInstalled } from '../peers/load.js'

const baseline: CacheLibrary = {
  name: areInstalled() ? 'awaited lru-cache' : 'awaited Map',
  hasTags: false,
  async open({ load }) {
    const rows = areInstalled() ? await lruCache() : new Map<string, unknown>()
    const fill = async (key: string) => rows.set(key, await load(key))
    return { get: (key) => Promise.resolve(rows.get(key) ?? fill(key)), invalidate: async (key) => rows.delete(key) }
  },
}

const callOf: Hits['callOf'] = (cache, keys) => (_, n) => cache.get(keys[n % keys.length] as string)

export default {
  title: 'Cache hits in process memory',
  seconds: 0.24,
  comparisons: [
    hits({ level: 'memory', baseline, connect: localRedis, columns: [{ ...ONE, callsPerReading: 200 }], callOf }),
  ],
} satisfies Rates
