// What a listing transfers.
import { expect, it } from 'vitest'
import { Bench, granted, grantOf } from '../harness.js'

const bench = Bench.here()

it('a listing transfers no free keys', async () => {
  const [store, proxy] = [bench.store(), await bench.proxy()]
  const free = Array.from({ length: 300 }, (_, i) => `order ${i}`)
  await Promise.all(['held', ...free].map((key) => granted(store, key, 'a')))
  await Promise.all(free.map((key) => store.release(grantOf(key, 'a'))))
  const keys: string[] = []
  for await (const { key } of bench.store({}, bench.pool({}, bench.by(proxy))).list()) keys.push(key)
  expect(keys).toEqual(['held'])
  expect(proxy.counts.bytesToClient).toBeLessThan(3_000)
})
