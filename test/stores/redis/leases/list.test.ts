// What a listing transfers.
import type { Redis } from 'ioredis'
import { expect, it } from 'vitest'
import { Bench, granted, grantOf, HOUR_MS, request } from '../harness.js'

const bench = Bench.here()

it('a listing transfers neither free keys nor cache entries, and shows a free key with waiters', async () => {
  const store = await bench.store()
  const redis = (await bench.client()) as unknown as Redis
  const sentBytes = async () => Number(/total_net_output_bytes:(\d+)/.exec(await redis.info('stats'))?.[1])
  async function listing() {
    const [before, keys] = [await sentBytes(), [] as string[]]
    for await (const { key } of store.list()) keys.push(key)
    return { keys, bytes: (await sentBytes()) - before }
  }
  await granted(store, 'held', 'a')
  await granted(store, 'shared', 'a', { limit: 2 })
  await granted(store, 'waited for', 'a')
  await store.acquire(request('waited for', 'b', { queue: { pollMs: HOUR_MS } }))
  await store.release(grantOf('waited for', 'a'))
  const few = await listing()

  const orders = Array.from({ length: 600 }, (_, i) => `order ${i}`)
  await Promise.all(orders.map((key, i) => granted(store, key, 'a', i % 2 === 0 ? {} : { meta: i })))
  await Promise.all(orders.map((key) => store.release(grantOf(key, 'a'))))
  await redis.mset(orders.flatMap((key) => [`holdfast:cache:${key}`, 'x'.repeat(100)]))
  const many = await listing()
  expect(many.keys).toEqual(['held', 'shared', 'waited for'])
  expect(many.bytes).toBeLessThan(few.bytes + 1_000)
})
