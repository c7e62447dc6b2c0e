// Measures the throughput of a web server whose handler takes a lock or reads a cached value, in a database on the same
// machine.
import { redisConnection, redisStore } from 'holdfast/redis'
import { openOn } from '../cache-races/holdfast.js'
import type { CacheLibrary } from '../cache-races/library.js'
import { HOLDFAST, type Rates, ROUNDS_MANY } from '../harness/benchmark.js'
import { holdSubject } from '../measure/locks.js'
import { localRedis } from '../measure/redis.js'
import { bareHoldfast, redisLocks } from '../measure/redis-locks.js'
import { behindWebServer, cacheHits, turnsNote, withPipelinedBaseline } from '../measure/served.js'
import { postgresLocks } from './postgres.js'

const SLICE_MS = 150
const ON_CONNECTION = `${HOLDFAST}, redisConnection`

const lockOnConnection = holdSubject(async (defer) => {
  const plain = await localRedis(defer)
  const storeRedis = redisConnection(() => plain.duplicate())
  defer(() => storeRedis.close())
  return redisStore(storeRedis)
}, ON_CONNECTION)

const cacheOnConnection: CacheLibrary = {
  name: ON_CONNECTION,
  hasTags: true,
  async open(setup) {
    const storeRedis = redisConnection(() => setup.redis.duplicate())
    const cache = openOn(storeRedis, setup)
    return { ...cache, close: () => Promise.resolve(cache.close?.()).finally(() => storeRedis.close()) }
  },
}

export default {
  title: 'Requests to a web server, with locks and cache hits in a local database',
  seconds: (2 * SLICE_MS) / 1_000,
  rounds: ROUNDS_MANY,
  comparisons: behindWebServer(SLICE_MS, {
    'A lock in Redis': withPipelinedBaseline(
      (connect) => redisLocks(connect, [bareHoldfast(connect), lockOnConnection]),
      localRedis,
    ),
    'A cache hit in Redis': withPipelinedBaseline((connect) => cacheHits(connect, [cacheOnConnection]), localRedis),
    'A lock in Postgres': postgresLocks,
  }),
  note: async () => turnsNote(SLICE_MS),
} satisfies Rates
