// A development server reloads the application, and with it this library, after each change. The Redis client survives
// in a global variable, and the stores of earlier copies are never closed. That must not leak connections.
import { expect, it, vi } from 'vitest'
import { redisCli } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, RedisFixture, uniqueName, waitInQueue } from '../harness.js'

const fixture = RedisFixture.forSuite()
const countConnections = async () => (await redisCli(fixture.port, 'client', 'list')).split('\n').length

it.each(clientKinds)('six copies of the library on one client open as many connections as one: $name', async (kind) => {
  const client = await fixture.connect(kind)
  const extraConnectionCounts: number[] = []
  const countBefore = await countConnections()

  for (let copy = 0; copy < 6; copy++) {
    vi.resetModules()
    const { redisStore } = await import('../../../../src/stores/redis/index.js')

    // A waiter needs the connection for wake-ups.
    const key = uniqueName()
    const store = redisStore(client)
    await acquireOrThrow(store, key, 'a')
    const waiter = await waitInQueue(client, key, 'b', redisStore)
    await store.release(makeGrant(key, 'a'))
    await waiter.token

    // The `replicas` option needs the connection for WAIT. The acquire fails, because there is no replica.
    const storeWithReplicas = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
    await storeWithReplicas.acquire(makeAcquireRequest(uniqueName(), 'a')).catch(() => {})

    extraConnectionCounts.push((await countConnections()) - countBefore)
  }

  expect(extraConnectionCounts).toEqual(new Array(6).fill(2)) // one for wake-ups, and one for WAIT
})
