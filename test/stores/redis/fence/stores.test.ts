// The birth mark of a Redis fence, with the stores whose tokens come from the client's clock in whole milliseconds.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisFence } from '../../../../src/stores/redis/index.js'
import { acquireOrThrow, makeGrant, RedisFixture } from '../harness.js'

const bench = RedisFixture.forSuite()
const shared = memoryStore()
const quorum = bench.closeAfterSuite(
  quorumStore([memoryStore(), memoryStore(), memoryStore()], { nodeTimeoutMs: 5_000 }),
)

it.each([
  ['a new memory store', () => memoryStore()],
  ['a memory store that is older than the fence', () => shared],
  ['a quorum', () => quorum],
])('a lease of %s may write at once after install()', async (_, storeOf) => {
  const redis = (await bench.connect()) as unknown as Redis
  for (let i = 0; i < 50; i++) {
    await redis.flushall()
    const fence = redisFence(redis)
    await fence.install()
    const store = storeOf()
    const grant = makeGrant('report', `claim ${i}`, await acquireOrThrow(store, 'report', `claim ${i}`))
    await fence.set(grant, 'report', i)
    expect(await redis.get('report')).toBe(String(i))
    await store.release(grant)
  }
})
