// In a Cluster, keys of different slots need separate scripts. The driver writes those of one flush together.
import { Cluster as Cluster6 } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisConnection, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisCluster } from '../../../servers/redis.js'
import { acquireOrThrow, uniqueName } from '../harness.js'

let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start()
})
afterAll(() => cluster?.stop())

const uniqueKeys = (count: number) => Array.from({ length: count }, () => uniqueName())

describe.each([
  ['ioredis 6', Cluster6],
  ['ioredis 5', Cluster5 as unknown as typeof Cluster6],
])('%s', (_, Cluster) => {
  function createClient() {
    const client = new Cluster(cluster.ports.map((port) => ({ host: '127.0.0.1', port })))
    onTestFinished(() => client.disconnect())
    return client
  }

  it.each(['a plain client', 'redisConnection'])('on %s, a flush takes one write for each node', async (kind) => {
    let client!: Cluster6
    const connect = () => (client = createClient())
    const connection = kind === 'redisConnection' ? redisConnection(connect) : undefined
    onTestFinished(() => connection?.close())
    const store = redisStore(connection ?? connect())
    await acquireOrThrow(store, uniqueName(), 'a')
    await Promise.all(client.nodes('master').map((node) => node.ping()))
    const sockets = client.nodes('master').map(({ stream }) => stream)
    const systemCalls = sockets.flatMap((socket) => [vi.spyOn(socket, '_write'), vi.spyOn(socket, '_writev')])

    // The first acquire is sent alone, and the other twelve together.
    const acquiring = Promise.all(uniqueKeys(13).map((key) => acquireOrThrow(store, key, 'a')))

    expect(systemCalls.reduce((count, { mock }) => count + mock.calls.length, 0)).toBeOneOf([2, 3, 4])
    expect(sockets.map(({ writableCorked }) => writableCorked)).toEqual([0, 0, 0])
    await acquiring
  })

  it('concurrent acquires work through a Proxy that makes each method asynchronous', async () => {
    const timedClient = new Proxy(createClient(), {
      get(target, name) {
        const member = Reflect.get(target, name)
        return typeof member === 'function' ? async (...args: unknown[]) => member.apply(target, args) : member
      },
    })
    const store = redisStore(timedClient)

    const grants = await Promise.all(uniqueKeys(20).map((key) => acquireOrThrow(store, key, 'a')))

    expect(grants).toHaveLength(20)
  })

  it.each(['order:1', 'caf\u00e9', '\u0080', '\u6ce8\u6587', 'a{\u00ff}b'])(
    'the slot of %j is the one that Redis computes',
    async (key) => {
      expect(hashSlot(key)).toBe(await createClient().cluster('KEYSLOT', key))
    },
  )
})
