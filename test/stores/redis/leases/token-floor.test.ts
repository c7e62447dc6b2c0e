// Redis deletes the record of a released key after a few minutes. The token floor, a separate Redis key that stores a
// lower bound for new tokens, keeps tokens rising after that, even if a clock steps back. Tokens are times in µs. The
// request option `tokenFloor` is something else: the token that a quorum proposes to its nodes.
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

const fixture = RedisFixture.forSuite()
const HOUR_US = HOUR_MS * 1_000
const SECOND_US = 1e6
const DEFAULT_RETENTION_US = 300e6

async function setUp() {
  const prefix = `${uniqueName('prefix')}:`
  const floorKey = tokenFloorKey(prefix, '', false)
  const redis = (await fixture.connect()) as unknown as Redis

  /**
   * The server's clock cannot be set. So this moves the floor an hour ahead, as a grant from before the clock's step
   * would have left it. Returns the new floor.
   */
  async function stepClockBackAnHour(): Promise<number> {
    const floor = Buffer.alloc(8)
    floor.writeDoubleBE(Number((await redis.time())[0]) * SECOND_US + HOUR_US)
    await redis.set(floorKey, floor)
    return floor.readDoubleBE()
  }
  return { store: await fixture.createStore({ prefix }), redis, prefix, floorKey, stepClockBackAnHour }
}

it('released keys are kept for a few minutes, and leave only one floor with their highest token', async () => {
  const { store, redis, prefix, floorKey } = await setUp()

  let lastToken = 0
  for (const key of ['a', 'b', 'c']) {
    lastToken = await acquireOrThrow(store, key, 'a', { ttlMs: 30_000 })
    await store.release(makeGrant(key, 'a'))
    const keptForMs = await redis.pttl(prefix + key)
    expect(keptForMs).toBeGreaterThan(240_000) // the default retention, less a minute for a slow machine
    expect(keptForMs).toBeLessThanOrEqual(330_000) // the TTL plus the default retention
    await redis.del(prefix + key) // instead of waiting for the expiry
  }

  expect(await redis.keys(`${prefix}*`)).toEqual([floorKey])
  expect((await redis.getBuffer(floorKey))?.readDoubleBE()).toBe(lastToken)
})

it.each([
  ['a lock', {}],
  ['a semaphore', { limit: 2 }],
  ['a node of a quorum', { tokenFloor: Date.now() * 1_000 }],
])('after the clock has stepped back, the tokens of %s rise even if its record is deleted', async (_, options) => {
  const { store, redis, prefix, stepClockBackAnHour } = await setUp()
  let previousToken = await stepClockBackAnHour()

  for (const claim of ['a', 'b', 'c']) {
    const token = await acquireOrThrow(store, 'key', claim, options)
    expect(token).toBeGreaterThan(previousToken)
    previousToken = token
    await redis.del(`${prefix}key`)
  }
})

it('after the clock has stepped back, granting a lower token to a quorum does not lower the floor', async () => {
  const { store, stepClockBackAnHour } = await setUp()
  const firstToken = await acquireOrThrow(store, 'key', 'a')
  await store.release(makeGrant('key', 'a'))
  const floor = await stepClockBackAnHour()

  expect(await acquireOrThrow(store, 'key', 'b', { tokenFloor: firstToken + 1 })).toBe(firstToken + 1)

  expect(await acquireOrThrow(store, 'other', 'a')).toBeGreaterThan(floor)
})

it('a node grants the token that a quorum proposes, unless a deleted record may have used that token', async () => {
  const { store } = await setUp()
  const nowUs = await acquireOrThrow(store, 'first', 'a')
  const recentToken = nowUs - SECOND_US
  const oldToken = nowUs - HOUR_US

  // A record with such a recent token would still exist, so the token is unused.
  expect(await acquireOrThrow(store, 'recent', 'a', { tokenFloor: recentToken })).toBe(recentToken)
  expect(await acquireOrThrow(store, 'old', 'a', { tokenFloor: oldToken })).toBeGreaterThan(
    nowUs - DEFAULT_RETENTION_US,
  )
  // With `restores`, the quorum copies an existing lease to this node, so the lease keeps its old token.
  expect(await acquireOrThrow(store, 'healed', 'a', { tokenFloor: oldToken, restores: true })).toBe(oldToken)
})

it('a token far ahead of the clock does not raise the tokens of other keys', async () => {
  const { store } = await setUp()

  const futureToken = await acquireOrThrow(store, 'ahead', 'a', { tokenFloor: Date.now() * 1_000 + 2 * HOUR_US })
  await store.release(makeGrant('ahead', 'a'))
  await acquireOrThrow(store, 'ahead', 'b')

  expect(await acquireOrThrow(store, 'other', 'a')).toBeLessThan(futureToken - HOUR_US)
})

it('in a quorum, a client whose clock is behind gets a higher token after the records have expired', async () => {
  const servers = await Promise.all([1, 2, 3].map(() => RedisServer.start()))
  fixture.closeAfterSuite({ close: () => Promise.all(servers.map((server) => server.stop())) })
  const clients = (await Promise.all(servers.map(({ port }) => fixture.connect(undefined, port)))) as unknown as Redis[]
  const createQuorum = (clockOffsetMs: number) =>
    fixture.closeAfterSuite(
      quorumStore(
        clients.map((client) => redisStore(client, { retentionMs: 0 })),
        { clock: { ...systemClock, wallMs: () => Date.now() + clockOffsetMs }, nodeTimeoutMs: 5_000 },
      ),
    )

  const { key, token: firstToken } = await acquireShortLease(createQuorum(0), 'a', 1_000)
  await waitUntil('the records are gone', async () => {
    return (await Promise.all(clients.map((client) => client.exists(`holdfast:${key}`)))).every((count) => count === 0)
  })

  expect(await acquireOrThrow(createQuorum(-HOUR_MS), key, 'b', { ttlMs: 30_000 })).toBeGreaterThan(firstToken)
})

it("in a Cluster, each slot gets its own floor, starting with the store's first acquire", async () => {
  const server = await RedisServer.startSingleNodeCluster()
  fixture.closeAfterSuite({ close: () => server.stop() })
  const client = (await fixture.connect(getClientKind('ioredis 6'), server.port)) as unknown as Redis
  const store = fixture.closeAfterSuite(redisStore(client))

  for (const key of ['{a}1', '{a}2', '{b}']) await acquireOrThrow(store, key, 'a')

  const floorSlots = (await client.keys('*floor*')).map(hashSlot)
  expect(floorSlots.sort()).toEqual([hashSlot('a'), hashSlot('b')].sort())
  // Empty braces in the prefix disable the hash tag, so no floor can be placed in the record's slot.
  expect(tokenFloorKey('{}', '{}key', true)).toBe('')
})
