// With `enableAutoPipelining`, an ioredis Cluster puts unrelated commands into one pipeline, and does not follow the
// redirection of a single command in it. Holdfast has to resend such a command itself.
import { Cluster as Cluster6 } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { createDriver } from '../../../../src/stores/redis/driver/client.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisCacheStore, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisCluster } from '../../../servers/redis.js'
import { acquireOrThrow, HOUR_MS, makeGrant, uniqueName } from '../harness.js'

let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start()
})
afterAll(() => cluster?.stop())

describe.each([
  ['ioredis 6', Cluster6],
  ['ioredis 5', Cluster5 as unknown as typeof Cluster6],
])('%s', (_, Cluster) => {
  function connect(): Cluster6 {
    const nodes = cluster.ports.map((port) => ({ host: '127.0.0.1', port }))
    const client = new Cluster(nodes, { enableAutoPipelining: true }).on('error', () => {})
    onTestFinished(() => client.disconnect())
    return client
  }

  /** Returns enough keys that every node gets several. */
  const createKeys = () => Array.from({ length: 40 }, () => uniqueName())

  it('with auto-pipelining, leases are acquired and released during and after a slot migration', async () => {
    const store = redisStore(connect())
    const keys = createKeys()
    const acquireAndReleaseAll = async () => {
      const claim = uniqueName()
      await Promise.all(keys.map((key) => acquireOrThrow(store, key, claim)))
      const results = await Promise.all(keys.map((key) => store.release(makeGrant(key, claim))))
      expect(results).toEqual(keys.map(() => ({ is: 'released' })))
    }

    await acquireAndReleaseAll()
    await cluster.moveSlot(hashSlot(`holdfast:${keys[0]}`), acquireAndReleaseAll)
    await acquireAndReleaseAll()

    await store.close()
  })

  it('with auto-pipelining, the cache finds an entry while its slot migrates, and invalidates it afterwards', async () => {
    const client = connect()
    const cache = createCache({ store: redisCacheStore(client), storeTimeoutMs: HOUR_MS })
    const rows = cache.namespace('rows', { ttlMs: HOUR_MS, load: async (key: string) => key })
    const keys = createKeys()
    const readAll = async () => expect(await Promise.all(keys.map((key) => rows.get(key)))).toEqual(keys)
    await readAll()

    await cluster.moveSlot(hashSlot(`{rows:${keys[0]}}`), readAll)
    expect(rows.stats.loads).toBe(keys.length)

    // After the invalidation, each key is loaded once more, and is then a hit again.
    await Promise.all(keys.map((key) => rows.invalidate(key)))
    await readAll()
    await readAll()
    expect(rows.stats.loads).toBe(2 * keys.length)

    await cache.close()
  })

  it('with auto-pipelining, a rejected command fails alone, and the rest of its pipeline runs exactly once', async () => {
    const client = connect()
    const driver = createDriver(client)
    const key = uniqueName()
    await client.set(key, '0')
    const unknownScriptSha = '0'.repeat(40)

    const results = await Promise.allSettled([
      driver.send(key, ['incr', key]),
      driver.send(key, ['mget', key, '{a}', '{b}']), // These keys are in different slots.
      driver.send(key, ['evalsha', unknownScriptSha, '1', key]),
    ])

    expect(results).toMatchObject([
      { value: 1 },
      { reason: { message: expect.stringContaining('same slot') } },
      { reason: { message: expect.stringContaining('NOSCRIPT') } },
    ])
    expect(await client.get(key)).toBe('1')
  })
})
