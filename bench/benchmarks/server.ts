// Requests a second of a web server whose handler makes one call to a database on the same machine.
import { type Rates, ROUNDS_MANY } from '../harness/benchmark.js'
import { localRedis } from '../measure/redis.js'
import { redisLocks } from '../measure/redis-locks.js'
import { cacheHits, onRedis, served, turnsNote } from '../measure/served.js'
import { postgresLocks } from './postgres.js'

const SLICE_MS = 150

export default {
  title: 'Requests to a web server, with locks and cache hits in a local database',
  seconds: (2 * SLICE_MS) / 1_000,
  rounds: ROUNDS_MANY,
  comparisons: served(SLICE_MS, {
    'A lock in Redis': onRedis(redisLocks, localRedis),
    'A cache hit in Redis': onRedis(cacheHits, localRedis),
    'A lock in Postgres': postgresLocks,
  }),
  note: async () => turnsNote(SLICE_MS),
} satisfies Rates
