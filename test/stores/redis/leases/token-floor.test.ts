// Released keys leave Redis after minutes. Their tokens keep rising, whatever the clocks do.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { tokenFloorKey } from '../../../../src/stores/redis/leases/token-floor.js'
import { RedisServer } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { acquireOrThrow, acquireShortLease, HOUR_MS, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const bench = RedisFixture.forSuite()
const HOUR_US = HOUR_MS * 1_000

async function setUp() {
  const prefix = `${uniqueName('prefix')}:`
  const redis = (await bench.connect()) as unknown as Redis
  /** The clock of the server cannot be set, so the floor gets the time of a grant before the step. */
  async function stepBackAnHour(): Promise<number> {
    const floor = Buffer.alloc(8)
    floor.writeDoubleBE(Number((await redis.time())[0]) * 1_000_000 + HOUR_US)
    await redis.set(tokenFloorKey(prefix, '', false), floor)
    return floor.readDoubleBE()
  }
  return { store: await bench.createStore({ prefix }), redis, prefix, stepBackAnHour }
}

it('released keys are kept for minutes, and one floor with their highest token stays', async () => {
  const { store, redis, prefix } = await setUp()
  let token = 0
  for (const key of ['a', 'b', 'c']) {
    token = await acquireOrThrow(store, key, 'a', { ttlMs: 30_000 })
    await store.release(makeGrant(key, 'a'))
    expect(await redis.pttl(prefix + key)).toBeLessThanOrEqual(330_000)
    await redis.del(prefix + key)
  }
  expect(await redis.keys(`${prefix}*`)).toEqual([tokenFloorKey(prefix, '', false)])
  expect((await redis.getBuffer(tokenFloorKey(prefix, '', false)))?.readDoubleBE()).toBe(token)
})

it.each([
  ['a lock', {}],
  ['a semaphore', { limit: 2 }],
  ['a node of a quorum', { tokenFloor: Date.now() * 1_000 }],
])('after the clock has stepped back, the tokens of %s rise without a record', async (_, more) => {
  const { store, redis, prefix, stepBackAnHour } = await setUp()
  let last = await stepBackAnHour()
  for (const claim of ['a', 'b', 'c']) {
    const token = await acquireOrThrow(store, 'key', claim, more)
    expect(token).toBeGreaterThan(last)
    last = token
    await redis.del(`${prefix}key`)
  }
})

it('after the clock has stepped back, a lower token that a quorum asks for does not lower the floor', async () => {
  const { store, stepBackAnHour } = await setUp()
  const first = await acquireOrThrow(store, 'key', 'a')
  await store.release(makeGrant('key', 'a'))
  const floor = await stepBackAnHour()
  expect(await acquireOrThrow(store, 'key', 'b', { tokenFloor: first + 1 })).toBe(first + 1)
  expect(await acquireOrThrow(store, 'other', 'a')).toBeGreaterThan(floor)
})

it('a node grants the token that a quorum asks for, unless a forgotten record may have had it', async () => {
  const { store } = await setUp()
  const now = await acquireOrThrow(store, 'first', 'a')
  expect(await acquireOrThrow(store, 'recent', 'a', { tokenFloor: now - 1e6 })).toBe(now - 1e6)
  expect(await acquireOrThrow(store, 'old', 'a', { tokenFloor: now - HOUR_US })).toBeGreaterThan(now - 300e6)
  expect(await acquireOrThrow(store, 'healed', 'a', { tokenFloor: now - HOUR_US, restores: true })).toBe(now - HOUR_US)
})

it('a token far ahead of the clock does not raise the tokens of other keys', async () => {
  const { store } = await setUp()
  const ahead = await acquireOrThrow(store, 'ahead', 'a', { tokenFloor: Date.now() * 1_000 + 2 * HOUR_US })
  await store.release(makeGrant('ahead', 'a'))
  await acquireOrThrow(store, 'ahead', 'b')
  expect(await acquireOrThrow(store, 'other', 'a')).toBeLessThan(ahead - HOUR_US)
})

it('in a quorum, a client whose clock is behind gets a higher token after the records have expired', async () => {
  const servers = await Promise.all([1, 2, 3].map(() => RedisServer.start()))
  bench.closeAfterSuite({ close: () => Promise.all(servers.map((server) => server.stop())) })
  const clients = (await Promise.all(servers.map(({ port }) => bench.connect(undefined, port)))) as unknown as Redis[]
  const quorumOf = (offsetMs: number) =>
    bench.closeAfterSuite(
      quorumStore(
        clients.map((client) => redisStore(client, { retentionMs: 0 })),
        { clock: { ...systemClock, wallMs: () => Date.now() + offsetMs }, nodeTimeoutMs: 5_000 },
      ),
    )
  const { key, token: first } = await acquireShortLease(quorumOf(0), 'a', 1_000)
  await waitUntil('the records are gone', async () => {
    return (await Promise.all(clients.map((client) => client.exists(`holdfast:${key}`)))).every((count) => count === 0)
  })
  expect(await acquireOrThrow(quorumOf(-HOUR_MS), key, 'b', { ttlMs: 30_000 })).toBeGreaterThan(first)
})

it('in a Cluster each slot has its own floor, from the first acquire of a store', async () => {
  const server = await RedisServer.startSingleNodeCluster()
  bench.closeAfterSuite({ close: () => server.stop() })
  const client = (await bench.connect(getClientKind('ioredis 6'), server.port)) as unknown as Redis
  const store = bench.closeAfterSuite(redisStore(client))
  for (const key of ['{a}1', '{a}2', '{b}']) await acquireOrThrow(store, key, 'a')
  const floors = (await client.keys('*floor*')).map(hashSlot)
  expect(floors.sort()).toEqual([hashSlot('a'), hashSlot('b')].sort())
  expect(tokenFloorKey('{}', '{}key', true)).toBe('')
})
