// A development server that loads the application anew at each change, and with it a copy of this library, while the
// Redis client lives on in a global variable. The stores of the copies before are never closed.
import { expect, it, vi } from 'vitest'
import { cli } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { Bench, fresh, granted, grantOf, request, waitInQueue } from '../harness.js'

const bench = Bench.here()
const connections = async () => (await cli(bench.port, 'client', 'list')).split('\n').length

it.each(clientKinds)('six copies of the library open as many connections as one: $name', async (kind) => {
  const client = await bench.client(kind)
  const opened: number[] = []
  const before = await connections()
  for (let copy = 0; copy < 6; copy++) {
    vi.resetModules()
    const { redisStore } = await import('../../../../src/stores/redis/index.js')
    const key = fresh()
    const store = redisStore(client)
    await granted(store, key, 'a')
    const waiter = await waitInQueue(client, key, 'b', redisStore)
    await store.release(grantOf(key, 'a'))
    await waiter.token
    const confirmed = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
    await confirmed.acquire(request(fresh(), 'a')).catch(() => {}) // there is no replica
    opened.push((await connections()) - before)
  }
  expect(opened).toEqual(new Array(6).fill(2)) // one for wake-ups, one to wait for replicas
})
