// `list` must not transfer the keys that it skips, and the store must leave other data under its prefix alone.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { redisRecords } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const fixture = RedisFixture.forSuite()

it('list transfers neither free keys nor cache entries, but includes a free key that has waiters', async () => {
  const store = await fixture.createStore()
  const redis = (await fixture.connect()) as unknown as Redis
  const readSentBytes = async () => Number(/total_net_output_bytes:(\d+)/.exec(await redis.info('stats'))?.[1])
  async function measureListing() {
    const bytesBefore = await readSentBytes()
    const keys: string[] = []
    for await (const { key } of store.list()) keys.push(key)
    return { keys, bytes: (await readSentBytes()) - bytesBefore }
  }

  await acquireOrThrow(store, 'held', 'a')
  await acquireOrThrow(store, 'shared', 'a', { limit: 2 })
  await acquireOrThrow(store, 'waited for', 'a')
  await store.acquire(makeAcquireRequest('waited for', 'b', { queue: { pollMs: HOUR_MS } }))
  await store.release(makeGrant('waited for', 'a'))
  const baseline = await measureListing()

  // Adds 600 free keys, half of them with meta, and 600 cache entries.
  const orderKeys = Array.from({ length: 600 }, (_, i) => `order ${i}`)
  await Promise.all(orderKeys.map((key, i) => acquireOrThrow(store, key, 'a', i % 2 === 0 ? {} : { meta: i })))
  await Promise.all(orderKeys.map((key) => store.release(makeGrant(key, 'a'))))
  await redis.mset(orderKeys.flatMap((key) => [`holdfast:cache:${key}`, 'x'.repeat(100)]))
  const withSkippedKeys = await measureListing()

  expect(withSkippedKeys.keys).toEqual(['held', 'shared', 'waited for'])
  expect(withSkippedKeys.bytes).toBeLessThan(baseline.bytes + 1_000)
})

// An idempotency record begins with the same byte as some lease records, so the store could mistake it for a lease.
it.each([
  ['a running call', undefined],
  ['a withdrawn claim', 'withdrawn'],
  ['a forgotten run', { is: 'forgotten' }],
  ['a run with an unknown outcome', { is: 'unknown' }],
  ['a small result', { is: 'returned', text: '1' }],
  ['a large result', { is: 'returned', text: 'x'.repeat(200_000) }],
  ['a large error', { is: 'threw', text: 'x'.repeat(200_000) }],
] as const)('a store neither lists nor changes the idempotency record of %s under its prefix', async (_, outcome) => {
  const prefix = `${uniqueName('shop')}:`
  const redis = (await fixture.connect()) as unknown as Redis
  const store = await fixture.createStore({ prefix })
  const records = redisRecords(redis, { prefix })

  const order = makeBeginRequest({ key: 'order', claim: systemRandom.claim() })
  await (outcome === 'withdrawn' ? records.withdraw(order) : records.begin(order))
  if (typeof outcome === 'object') await records.finish(order, outcome, HOUR_MS)
  const originalBytes = await redis.getBuffer(`${prefix}order`)
  await acquireOrThrow(store, 'report', 'a', { limit: 2 })

  for (const free of [false, true]) {
    const listedKeys: string[] = []
    for await (const { key } of store.list({ free })) listedKeys.push(key)
    expect(listedKeys).toEqual(['report'])
  }
  expect(await store.prune({ olderThanMs: 0 })).toBe(0)

  const operations = [
    () => store.acquire(makeAcquireRequest('order', 'a')),
    () => store.inspect('order'),
    () => store.release(makeGrant('order', 'a')),
    () => store.withdraw('order', 'a'),
    () => store.revoke('order', { force: true }),
  ]
  for (const operation of operations) await expect(operation()).rejects.toThrow('Holdfast did not write')
  expect(originalBytes?.equals((await redis.getBuffer(`${prefix}order`)) as Buffer)).toBe(true)
})
