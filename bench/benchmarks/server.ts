// Requests a second of a web server whose handler makes one call to a database on the same machine.
import { redisConnection, redisStore } from 'holdfast/redis'
import { openOn } from '../cache-races/holdfast.js'
import type { CacheLibrary } from '../cache-races/library.js'
import { HOLDFAST, type Rates, ROUNDS_MANY } from '../harness/benchmark.js'
import { acquiring, holdingWithSignal } from '../measure/locks.js'
import { localRedis } from '../measure/redis.js'
import { redisLocks } from '../measure/redis-locks.js'
import { cacheHits, onRedis, served, turnsNote } from '../measure/served.js'
import { postgresLocks } from './postgres.js'

const SLICE_MS = 150
const ON_CONNECTION = `${HOLDFAST}, redisConnection`

const lockOnConnection = acquiring(async (defer) => {
  const plain = await localRedis(defer)
  const storeRedis = redisConnection(() => plain.duplicate())
  defer(() => storeRedis.close())
  return redisStore(storeRedis)
}, ON_CONNECTION)

const lockWithSignal = holdingWithSignal(async (defer) => redisStore(await localRedis(defer)))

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
  comparisons: served(SLICE_MS, {
    'A lock in Redis': onRedis((connect) => redisLocks(connect, [lockWithSignal, lockOnConnection]), localRedis),
    'A cache hit in Redis': onRedis((connect) => cacheHits(connect, [cacheOnConnection]), localRedis),
    'A lock in Postgres': postgresLocks,
  }),
  note: async () => turnsNote(SLICE_MS),
} satisfies Rates
