// Invalidating a tag that a million entries have, against invalidating one key.
import { type Cache, createCache, type Namespace } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { Redis } from 'ioredis5'
import { RedisServer } from '../../test/servers/redis.js'
import type { Benchmark, Subject } from '../harness/benchmark.js'

const ENTRIES = 1_000_000
const CALLS = 1_000

let server: RedisServer | undefined
let redis: Redis
let cache: Cache
let numbers: Namespace<number, unknown>

/** The entries are written once, to a server of their own. An invalidation leaves them there until they expire. */
async function setup(): Promise<void> {
  server ??= await RedisServer.start()
  server.unref()
  redis = new Redis(server.port, '127.0.0.1')
  cache = createCache({ store: redisCacheStore(redis), storeTimeoutMs: 60_000 })
  numbers = cache.namespace('numbers', {
    ttlMs: 3_600_000,
    loadMany: (ids: readonly number[]) => ids.map((id) => [id, id] as const),
    tags: () => ['all'],
  })
  if ((await redis.dbsize()) > 0) return
  const half = (first: number) => numbers.getMany(Array.from({ length: ENTRIES / 2 }, (_, i) => first + i))
  await Promise.all([half(0), half(ENTRIES / 2)])
  if ((await redis.dbsize()) < ENTRIES) throw new Error('some entries were not stored')
}

const subject = (name: string, invalidate: () => Promise<void>): Subject => ({
  name,
  setup,
  async run() {
    await numbers.get(0)
    await redis.config('RESETSTAT')
    const startMs = performance.now()
    for (let i = 0; i < CALLS; i++) await invalidate()
    const tookMs = performance.now() - startMs
    const commands = Number(/cmdstat_evalsha:calls=(\d+)/.exec(await redis.info('commandstats'))?.[1])
    const { loads } = numbers.stats
    await numbers.get(0)
    if (numbers.stats.loads === loads) throw new Error('the entry was not invalidated')
    return {
      time: { value: (1_000 * tookMs) / CALLS, unit: 'µs' },
      commands: { value: commands / CALLS, unit: 'per call' },
    }
  },
  async teardown() {
    await cache.close()
    redis.disconnect()
  },
})

export default {
  name: 'cache-tag',
  title: 'Invalidating a tag with a million entries in Redis',
  baseline: 'one key',
  subjects: [subject('one key', () => numbers.invalidate(0)), subject('the tag', () => cache.invalidateTag('all'))],
  targets: [{ subject: 'the tag', metric: 'commands', of: 'median', atMost: 1 }],
} satisfies Benchmark
