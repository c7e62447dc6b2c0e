// What a listing transfers, and what it skips.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { redisRecords } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const bench = RedisFixture.forSuite()

it('a listing transfers neither free keys nor cache entries, and shows a free key with waiters', async () => {
  const store = await bench.createStore()
  const redis = (await bench.connect()) as unknown as Redis
  const sentBytes = async () => Number(/total_net_output_bytes:(\d+)/.exec(await redis.info('stats'))?.[1])
  async function listing() {
    const [before, keys] = [await sentBytes(), [] as string[]]
    for await (const { key } of store.list()) keys.push(key)
    return { keys, bytes: (await sentBytes()) - before }
  }
  await acquireOrThrow(store, 'held', 'a')
  await acquireOrThrow(store, 'shared', 'a', { limit: 2 })
  await acquireOrThrow(store, 'waited for', 'a')
  await store.acquire(makeAcquireRequest('waited for', 'b', { queue: { pollMs: HOUR_MS } }))
  await store.release(makeGrant('waited for', 'a'))
  const few = await listing()

  const orders = Array.from({ length: 600 }, (_, i) => `order ${i}`)
  await Promise.all(orders.map((key, i) => acquireOrThrow(store, key, 'a', i % 2 === 0 ? {} : { meta: i })))
  await Promise.all(orders.map((key) => store.release(makeGrant(key, 'a'))))
  await redis.mset(orders.flatMap((key) => [`holdfast:cache:${key}`, 'x'.repeat(100)]))
  const many = await listing()
  expect(many.keys).toEqual(['held', 'shared', 'waited for'])
  expect(many.bytes).toBeLessThan(few.bytes + 1_000)
})

it.each([
  ['a running call', undefined],
  ['a withdrawn claim', 'withdrawn'],
  ['a forgotten run', { is: 'forgotten' }],
  ['a run with an unknown outcome', { is: 'unknown' }],
  ['a small result', { is: 'returned', text: '1' }],
  ['a large result', { is: 'returned', text: 'x'.repeat(200_000) }],
  ['a large error', { is: 'threw', text: 'x'.repeat(200_000) }],
] as const)('a store treats the idempotency record of %s under its prefix as a foreign value', async (_, end) => {
  const prefix = `${uniqueName('shop')}:`
  const redis = (await bench.connect()) as unknown as Redis
  const [store, records] = [await bench.createStore({ prefix }), redisRecords(redis, { prefix })]
  const order = makeBeginRequest({ key: 'order', claim: systemRandom.claim() })
  await (end === 'withdrawn' ? records.withdraw(order) : records.begin(order))
  if (typeof end === 'object') await records.finish(order, end, HOUR_MS)
  const stored = await redis.getBuffer(`${prefix}order`)
  await acquireOrThrow(store, 'report', 'a', { limit: 2 })

  for (const free of [false, true]) {
    const keys: string[] = []
    for await (const { key } of store.list({ free })) keys.push(key)
    expect(keys).toEqual(['report'])
  }
  expect(await store.prune({ olderThanMs: 0 })).toBe(0)
  const calls = [
    () => store.acquire(makeAcquireRequest('order', 'a')),
    () => store.inspect('order'),
    () => store.release(makeGrant('order', 'a')),
    () => store.withdraw('order', 'a'),
    () => store.revoke('order', { force: true }),
  ]
  for (const call of calls) await expect(call()).rejects.toThrow('Holdfast did not write')
  expect(stored?.equals((await redis.getBuffer(`${prefix}order`)) as Buffer)).toBe(true)
})
