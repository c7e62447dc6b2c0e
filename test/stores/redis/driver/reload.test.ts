// A development server that loads the application anew at each change, and with it a copy of this library, while the
// Redis client lives on in a global variable. The stores of the copies before are never closed.
import { expect, it, vi } from 'vitest'
import { redisCli } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, RedisFixture, uniqueName, waitInQueue } from '../harness.js'

const bench = RedisFixture.forSuite()
const connections = async () => (await redisCli(bench.port, 'client', 'list')).split('\n').length

it.each(clientKinds)('six copies of the library open as many connections as one: $name', async (kind) => {
  const client = await bench.connect(kind)
  const opened: number[] = []
  const before = await connections()
  for (let copy = 0; copy < 6; copy++) {
    vi.resetModules()
    const { redisStore } = await import('../../../../src/stores/redis/index.js')
    const key = uniqueName()
    const store = redisStore(client)
    await acquireOrThrow(store, key, 'a')
    const waiter = await waitInQueue(client, key, 'b', redisStore)
    await store.release(makeGrant(key, 'a'))
    await waiter.token
    const confirmed = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
    await confirmed.acquire(makeAcquireRequest(uniqueName(), 'a')).catch(() => {}) // there is no replica
    opened.push((await connections()) - before)
  }
  expect(opened).toEqual(new Array(6).fill(2)) // one for wake-ups, one to wait for replicas
})
