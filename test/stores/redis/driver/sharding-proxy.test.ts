// Locks and idempotency records behind a sharding proxy, which sends each script to the server of its first key. A batch
// is safe there only if a hash tag in the prefix keeps all its keys on one server.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import type { IoredisClient } from '../../../../src/stores/redis/driver/ioredis.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { type RedisClient, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { RedisServer } from '../../../servers/redis.js'
import { makeAcquireRequest } from '../harness.js'

let servers: RedisServer[]
beforeAll(async () => {
  servers = await Promise.all([RedisServer.start(), RedisServer.start()])
})
afterAll(() => Promise.all(servers.map((server) => server.stop())))

/** A client that behaves like such a proxy in front of the two servers. It also rejects INFO. */
function connectThroughShardingProxy(): RedisClient {
  const shards = servers.map(({ port }) => new Redis(port, '127.0.0.1'))
  onTestFinished(() => {
    for (const shard of shards) shard.disconnect()
  })

  return {
    status: 'ready',
    options: {},
    duplicate: connectThroughShardingProxy,
    async call(name, ...args) {
      if (name === 'info') throw new Error("ERR unknown command 'info'")

      // In EVAL and EVALSHA, the first key follows the script and the number of keys.
      const key = args[name.startsWith('eval') ? 2 : 0] ?? ''
      return (shards[hashSlot(key) % shards.length] as Redis).call(name, ...args)
    },
  }
}

const keys = Array.from({ length: 20 }, (_, i) => `order:${i}`)

it.each(['locks:', '{locks}:'])('concurrent locks with the prefix %s exclude a second holder', async (prefix) => {
  const store = redisStore(connectThroughShardingProxy(), { prefix })

  const results = await Promise.all(keys.map((key) => store.acquire(makeAcquireRequest(key, 'a'))))

  expect(results.map(({ is }) => is)).toEqual(keys.map(() => 'granted'))
  for (const key of keys) expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
})

it.each(['records:', '{records}:'])(
  'concurrent claims of records with the prefix %s do not run again',
  async (prefix) => {
    const records = redisRecords(connectThroughShardingProxy(), { prefix })

    const results = await Promise.all(keys.map((key) => records.begin(makeBeginRequest({ key, claim: 'a' }))))

    expect(results.map(({ is }) => is)).toEqual(keys.map(() => 'run'))
    for (const key of keys)
      expect(await records.begin(makeBeginRequest({ key, claim: 'b' }))).toMatchObject({ is: 'running' })
  },
)

it.each([
  ['counted:', keys.length],
  ['{counted}:', 1],
])('with the prefix %s, concurrent inspections of 20 keys take %i scripts', async (prefix, scriptCount) => {
  const client = connectThroughShardingProxy() as IoredisClient
  const call = vi.spyOn(client, 'call')
  const store = redisStore(client, { prefix })

  await Promise.all(keys.map((key) => store.inspect(key)))

  expect(call.mock.calls.filter(([name]) => name === 'evalsha')).toHaveLength(scriptCount)
})
