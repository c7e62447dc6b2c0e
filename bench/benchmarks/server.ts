// Measures the throughput of a web server whose handler takes a lock or reads a cached value, in a database on the same
// machine.
import { type Rates, ROUNDS_MANY } from '../harness/benchmark.js'
import { localRedis } from '../measure/redis.js'
import { redisLocks } from '../measure/redis-locks.js'
import { behindWebServer, cacheHits, turnsNote } from '../measure/served.js'
import { postgresLocks } from './postgres.js'

const SLICE_MS = 150

export default {
  title: 'Requests to a web server, with locks and cache hits in a local database',
  seconds: (2 * SLICE_MS) / 1_000,
  rounds: ROUNDS_MANY,
  comparisons: behindWebServer(SLICE_MS, {
    'A lock in Redis': redisLocks(localRedis),
    'A cache hit in Redis': cacheHits(localRedis),
    'A lock in Postgres': postgresLocks,
  }),
  note: async () => turnsNote(SLICE_MS),
} satisfies Rates
