// Measures the throughput of a web server whose handler calls a distant Redis, a Redis Cluster, or `once`.
import type { Rates } from '../harness/benchmark.js'
import { distantRedis, roundTripNote } from '../measure/distant-redis.js'
import { localRedis } from '../measure/redis.js'
import { clusterLocks, redisCluster } from '../measure/redis-cluster.js'
import { redisLocks } from '../measure/redis-locks.js'
import { behindWebServer, cacheHits, SERVED_SLICE_MS, TURNS_NOTE } from '../measure/served.js'
import { onceInRedis } from './idempotency.js'

export default {
  title: 'Requests to a web server, with a distant Redis, a Cluster, or `once`',
  seconds: (6 * SERVED_SLICE_MS) / 1_000,
  comparisons: behindWebServer({
    'A lock in Redis, 1 ms away': redisLocks(distantRedis),
    'A cache hit in Redis, 1 ms away': cacheHits(distantRedis),
    '`once` in Redis': onceInRedis(localRedis),
    'A lock in a Redis Cluster': clusterLocks(redisCluster),
  }),
  note: async () => `${TURNS_NOTE} ${await roundTripNote()}`,
} satisfies Rates
