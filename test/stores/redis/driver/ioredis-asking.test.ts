// An ioredis Cluster ignores the result of the ASKING that it sends while a slot is moving. Vitest fails the run if that
// becomes an unhandled rejection.
import { Cluster as Cluster6, type Redis } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { afterAll, beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { RedisCluster } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, HOUR_MS, uniqueName } from '../harness.js'

const host = '127.0.0.1'

let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start()
})
afterAll(() => cluster?.stop())

it.each([
  ['ioredis 6', Cluster6],
  ['ioredis 5', Cluster5 as unknown as typeof Cluster6],
])("%s: a renewal fails without ending the process while a moving slot's new node is down", async (_, Cluster) => {
  const key = uniqueName()
  const slot = hashSlot(`holdfast:${key}`)
  const source = await cluster.findSlotOwner(slot)
  const targetPort = cluster.ports.find((port) => port !== source.port) ?? 0
  const proxy = await tcpProxy({ host, port: targetPort })
  onTestFinished(() => proxy.close())

  const natMap = { [`${host}:${targetPort}`]: { host, port: proxy.port } }
  const client = new Cluster([{ host, port: source.port }], { natMap, maxRedirections: 3 }).on('error', () => {})
  onTestFinished(() => client.disconnect())
  const store = redisStore(client)
  await acquireOrThrow(store, key, 'a')
  const renew = () => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])

  await cluster.moveSlot(slot, async () => {
    proxy.refuse()
    proxy.cut()
    await expect(renew()).rejects.toThrow()

    proxy.heal()
    expect(await renew()).toMatchObject([{ is: 'renewed' }])
  })
  await store.close()
})

it('the duplicate that a store opens for WAIT handles a failed ASKING too', async () => {
  const client = new Cluster6(cluster.ports.map((port) => ({ host, port })))
  onTestFinished(() => client.disconnect())
  const duplicate = vi.spyOn(client, 'duplicate')
  const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
  await expect(acquireOrThrow(store, uniqueName(), 'a')).rejects.toThrow('replicas had to confirm')
  const [node] = (duplicate.mock.results[0] as { value: Cluster6 }).value.nodes() as [Redis]

  // Like ioredis, this test ignores the result of ASKING.
  await store.close()
  await waitUntil('the node is closed', () => node.status === 'end')
  void node.asking()

  await expect(node.ping()).rejects.toThrow('Connection is closed')
})

it('stores on new Proxies around one Cluster wrap each node only once', async () => {
  const client = new Cluster6(cluster.ports.map((port) => ({ host, port })))
  onTestFinished(() => client.disconnect())
  await acquireOrThrow(redisStore(client), uniqueName(), 'a')
  const wrappers = client.nodes().map(({ asking }) => asking)

  // This Proxy hides the properties that Holdfast keeps on the client.
  const get = (_: object, name: string | symbol) => (typeof name === 'symbol' ? undefined : Reflect.get(client, name))
  redisStore(new Proxy({}, { get, has: (_, name) => name in client }) as Cluster6)

  expect(client.nodes().map(({ asking }) => asking)).toEqual(wrappers)
})
