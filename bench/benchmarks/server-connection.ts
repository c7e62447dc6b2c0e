// Requests a second of a web server whose handler calls Redis through `redisConnection`, relative to a plain client.
import { createLeases } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { type RedisClient, type RedisConnection, redisCacheStore, redisConnection, redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis5'
import { type Call, type Comparison, type Defer, type Rates, REQUESTS, ROUNDS_MANY } from '../harness/benchmark.js'
import { rowOf } from '../measure/cache.js'
import { keyOf, TTL_MS } from '../measure/locks.js'
import { localRedis, redisPort } from '../measure/redis.js'
import { served, turnsNote } from '../measure/served.js'

const SLICE_MS = 150

/** `name` keeps the keys of the subjects apart. */
type Open = (storeRedis: RedisClient | RedisConnection, name: string, defer: Defer) => Call

const lock: Open = (storeRedis, name, defer) => {
  const leases = createLeases({ store: redisStore(storeRedis), ttlMs: TTL_MS })
  defer(() => leases.close())
  return (worker, n) => leases.hold(keyOf(name, worker, n), () => {})
}

const cacheHit: Open = (storeRedis, name, defer) => {
  const cache = createCache({ store: redisCacheStore(storeRedis) })
  defer(() => cache.close())
  const rows = cache.namespace(name, { load: rowOf, ttlMs: 3_600_000 })
  return (worker) => rows.get(`key${worker}`)
}

async function connection(defer: Defer): Promise<RedisConnection> {
  const port = await redisPort()
  const storeRedis = redisConnection(() => new Redis(port, '127.0.0.1'))
  defer(() => storeRedis.close())
  return storeRedis
}

const compare = (open: Open): Comparison => ({
  columns: [REQUESTS],
  baseline: { name: 'plain client', open: async (defer) => open(await localRedis(defer), 'plain', defer) },
  subjects: [{ name: 'redisConnection', open: async (defer) => open(await connection(defer), 'owned', defer) }],
})

export default {
  title: 'Requests to a web server, with redisConnection instead of a plain client',
  seconds: (2 * SLICE_MS) / 1_000,
  rounds: ROUNDS_MANY,
  comparisons: served(SLICE_MS, { 'A lock': compare(lock), 'A cache hit': compare(cacheHit) }),
  note: async () => turnsNote(SLICE_MS),
} satisfies Rates
