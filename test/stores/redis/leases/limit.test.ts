// Several holders of one key: how Redis stores them, and that its scripts decide as the protocol does.
import type { Redis } from 'ioredis'
import { describe, expect, it } from 'vitest'
import { redisFence } from '../../../../src/stores/redis/index.js'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'
import { backdateRecords } from './records.js'

describe('limit in Redis', () => {
  const bench = RedisFixture.forSuite()
  const setUp = async (options = {}) => ({
    store: await bench.createStore(options),
    redis: (await bench.connect()) as unknown as Redis,
    key: uniqueName(),
  })

  it('random histories, with and without limits, get the same answers as from the memory store', async () => {
    const { store, redis } = await setUp()
    const passes = (keys: readonly string[], ms: number) => backdateRecords(redis, keys, ms)
    await expectMatchesMemoryStore(store, passes, process.env.HOLDFAST_SOAK === '1' ? 5_000 : 300)
  })

  it('a record has the format that older versions refuse only while it has shared holders', async () => {
    const { store, redis, key } = await setUp()
    const format = async () => (await redis.getBuffer(store.prefix + key))?.[0]
    await acquireOrThrow(store, key, 'a', { limit: 1 })
    expect(await format()).toBe(0xf1)
    await store.acquire(makeAcquireRequest(key, 'b', { limit: 2, queue: { pollMs: HOUR_MS } }))
    expect(await format()).toBe(0xf2)
    await store.release(makeGrant(key, 'a'))
    await acquireOrThrow(store, key, 'b', { limit: 2 })
    expect(await format()).toBe(0xf3)
    await store.release(makeGrant(key, 'b'))
    expect(await format()).toBe(0xf1)
  })

  it('Redis keeps the record for the longest lease, although a later holder has a short one', async () => {
    const { store, redis, key } = await setUp({ retentionMs: 0 })
    await acquireOrThrow(store, key, 'long', { limit: 2 })
    await acquireOrThrow(store, key, 'short', { limit: 2, ttlMs: 10 })
    expect(await redis.pttl(store.prefix + key)).toBeGreaterThan(HOUR_MS / 2)
  })

  it('1,000 claims hold a key, the next is refused, and a forced revocation ends them all', async () => {
    const { store, key } = await setUp()
    const claims = Array.from({ length: 1_000 }, (_, i) => `claim ${i}`)
    for (const claim of claims) await acquireOrThrow(store, key, claim, { limit: 1_000 })
    expect(await store.acquire(makeAcquireRequest(key, 'next', { limit: 1_000 }))).toMatchObject({ because: 'held' })
    expect((await store.revoke(key, { force: true }))?.holders?.map(({ claim }) => claim)).toEqual(claims)
    expect(await store.acquire(makeAcquireRequest(key, 'alone'))).toMatchObject({ is: 'granted' })
  })

  it('the fence refuses a grant with a limit, and writes nothing', async () => {
    const { redis, key } = await setUp()
    await expect(redisFence(redis).set({ ...makeGrant(key, 'a'), limit: 2 }, key, 'x')).rejects.toThrow(/grant\.limit/)
    expect(await redis.exists(key)).toBe(0)
  })
})
