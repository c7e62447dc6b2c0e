// Builds the comparison that the cache hit benchmarks share: each library reads the same kind of value from a warm
// cache, against a baseline such as plain Redis commands.
import { realSleep } from '../../test/servers/waiting.js'
import { holdfast } from '../cache-races/holdfast.js'
import { type CacheLibrary, type OpenCache, type Setup, TTL_MS } from '../cache-races/library.js'
import { type Call, type Comparison, HOLDFAST, PEER, type RateColumn, type RateSubject } from '../harness/benchmark.js'
import { cachePeers } from '../peers/caches.js'
import type { Connect } from './redis.js'

/** Some libraries write to Redis after their read has returned. */
const SETTLE_MS = 50
const KEYS = Array.from({ length: 100 }, (_, i) => `key${i}`)

/** A row whose JSON has about 1 kB. */
const createRow = (id: string) => ({
  id,
  name: 'Ada Lovelace',
  email: 'ada@example.com',
  orders: Array.from({ length: 12 }, (_, i) => ({
    id: 1_000 + i,
    article: `Punched cards, box number ${i}`,
    cents: 1_250 * i,
    paid: true,
  })),
})

/** The commands that a program without a library sends. */
export const plainRedis: CacheLibrary = {
  name: 'GET, JSON.parse',
  hasTags: false,
  async open({ redis, load }) {
    return {
      async get(key) {
        const text = await redis.get(key)
        return text === null ? redis.set(key, JSON.stringify(await load(key)), 'PX', TTL_MS) : JSON.parse(text)
      },
      getMany: async (keys) => (await redis.mget(keys)).map((text) => JSON.parse(text as string)),
      invalidate: (key) => redis.del(key),
    }
  },
}

export interface HitOptions extends Pick<Setup, 'level'> {
  readonly columns: readonly RateColumn[]
  readonly baseline: CacheLibrary
  readonly connect: Connect
  /** Additional rows for other configurations of Holdfast. */
  readonly variants?: readonly CacheLibrary[]
  callOf(cache: OpenCache, keys: string[]): Call
}

/** Workers in flight read different keys, so that no library can answer two of them with one read. */
export const getOne: HitOptions['callOf'] = (cache, keys) => (worker) => cache.get(keys[worker] as string)

let openedSubjects = 0

export function compareHits({ columns, baseline, connect, level, variants = [], callOf }: HitOptions): Comparison {
  const createOpener =
    (library: CacheLibrary): RateSubject['open'] =>
    async (defer) => {
      // Some libraries do not prefix their keys, so each subject gets a separate set.
      const keys = KEYS.map((key) => `${openedSubjects}-${key}`)
      openedSubjects++

      let loads = 0
      const load = async (key: string) => {
        loads++
        return createRow(key)
      }
      const cache = await library.open({ redis: await connect(defer), level, load })
      defer(() => cache.close?.())

      // Fill the cache. Any later load means that the subject was measured on misses, so the cleanup throws.
      await Promise.all(keys.map((key) => cache.get(key)))
      await realSleep(SETTLE_MS)
      loads = 0
      defer(() => {
        if (loads > 0) throw new Error(`${library.name} has loaded ${loads} values that were cached`)
      })
      return callOf(cache, keys)
    }
  return {
    columns,
    baseline: { name: baseline.name, open: createOpener(baseline) },
    subjects: [
      { name: HOLDFAST, open: createOpener(holdfast) },
      ...variants.map((variant) => ({ name: variant.name, open: createOpener(variant) })),
      ...cachePeers.map((peer) => ({ name: peer.name, ...PEER, open: createOpener(peer) })),
    ],
  }
}
