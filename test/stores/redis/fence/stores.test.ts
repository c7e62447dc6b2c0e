// A Redis fence with stores whose tokens come from the client's clock, rounded down to a millisecond. A token issued
// right after `install()` must not look older than the birth mark, which is the time of `install()` in microseconds.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisFence } from '../../../../src/stores/redis/index.js'
import { acquireOrThrow, makeGrant, RedisFixture } from '../harness.js'

const fixture = RedisFixture.forSuite()
const olderMemoryStore = memoryStore()
const quorum = fixture.closeAfterSuite(
  quorumStore([memoryStore(), memoryStore(), memoryStore()], { nodeTimeoutMs: 5_000 }),
)

it.each([
  ['a new memory store', () => memoryStore()],
  ['a memory store that is older than the fence', () => olderMemoryStore],
  ['a quorum', () => quorum],
])('immediately after install(), the fence admits a new token from %s', async (_, getStore) => {
  const redis = (await fixture.connect()) as unknown as Redis

  // Many rounds, because the result depends on where in a millisecond the mark is set.
  for (let round = 0; round < 50; round++) {
    await redis.flushall()
    const fence = redisFence(redis)
    await fence.install()

    const store = getStore()
    const grant = makeGrant('report', `claim ${round}`, await acquireOrThrow(store, 'report', `claim ${round}`))
    await fence.set(grant, 'report', round)

    expect(await redis.get('report')).toBe(String(round))
    await store.release(grant)
  }
})
