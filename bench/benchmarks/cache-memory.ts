// Measures cache hits in process memory. Holdfast also keeps its local copies in sync with Redis during the test,
// whereas the other libraries run without a second cache level.
import type { CacheLibrary } from '../cache-races/library.js'
import { ONE, type Rates } from '../harness/benchmark.js'
import { type CallOf, memoryHits } from '../measure/cache.js'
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

const callOf: CallOf = (cache, keys) => (_, n) => cache.get(keys[n % keys.length] as string)

export default {
  title: 'Cache hits in process memory',
  seconds: 0.24,
  comparisons: [memoryHits(baseline, [{ ...ONE, callsPerReading: 200 }], callOf)],
} satisfies Rates
