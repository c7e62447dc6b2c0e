// Leases over TLS, through Sentinel and in a Cluster. The connection for wake-ups is a duplicate of the client, and
// needs TLS too.
import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5, Redis as Redis5 } from 'ioredis5'
import { createCluster, createSentinel } from 'redis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import {
  RedisCertificateAuthority,
  startTlsCluster,
  startTlsSentinels,
  type TlsServers,
} from '../../../servers/redis-tls.js'
import type { ConnectedClient } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeGrant, uniqueName, waitInQueue } from '../harness.js'

const host = '127.0.0.1'
let authority: RedisCertificateAuthority
beforeAll(async () => {
  authority = await RedisCertificateAuthority.create()
})
afterAll(() => authority?.remove())

const quiet = <Client extends { on(event: 'error', listener: () => void): unknown }>(client: Client): Client => {
  client.on('error', () => {})
  return client
}

type Connect = (ports: readonly number[], tls: { ca: Buffer }) => Promise<ConnectedClient>

const ioredisCluster =
  (Kind: typeof Cluster): Connect =>
  async (ports, tls) => {
    const client = quiet(
      new Kind(
        ports.map((port) => ({ host, port })),
        { redisOptions: { tls }, dnsLookup: (address, callback) => callback(null, address) },
      ),
    )
    return { client, close: () => client.disconnect() }
  }

const ioredisSentinel =
  (Kind: typeof Redis): Connect =>
  async (ports, tls) => {
    const sentinels = ports.map((port) => ({ host, port }))
    const client = quiet(
      new Kind({ name: 'holdfast', sentinels, enableTLSForSentinelMode: true, tls, sentinelTLS: tls }),
    )
    return { client, close: () => client.disconnect() }
  }

const nodeRedisCluster: Connect = async (ports, tls) => {
  const rootNodes = ports.map((port) => ({ socket: { host, port, tls: true as const, ...tls } }))
  const client = quiet(createCluster({ rootNodes, defaults: { socket: { tls: true, ...tls } } }))
  await client.connect()
  return { client: client as RedisClient, close: () => client.destroy() }
}

const nodeRedisSentinel: Connect = async (ports, tls) => {
  const options = { socket: { tls: true as const, ...tls } }
  const client = quiet(
    createSentinel({
      name: 'holdfast',
      sentinelRootNodes: ports.map((port) => ({ host, port })),
      nodeClientOptions: options,
      sentinelClientOptions: options,
    }),
  )
  await client.connect()
  return { client: client as unknown as RedisClient, close: () => client.destroy() }
}

describe.each([
  [
    'through Sentinel',
    () => startTlsSentinels(authority),
    ioredisSentinel(Redis),
    ioredisSentinel(Redis5 as unknown as typeof Redis),
    nodeRedisSentinel,
  ],
  [
    'in a Cluster',
    () => startTlsCluster(authority),
    ioredisCluster(Cluster),
    ioredisCluster(Cluster5 as unknown as typeof Cluster),
    nodeRedisCluster,
  ],
] as const)('%s', (_, start, ioredis, ioredis5, nodeRedis) => {
  let servers: TlsServers
  beforeAll(async () => {
    servers = await start()
  })
  afterAll(() => servers?.stop())

  it.each([
    ['ioredis 6', ioredis],
    ['ioredis 5', ioredis5],
    ['node-redis 6', nodeRedis],
  ] as const)(
    'over TLS a lease is renewed, and its release wakes the next in the queue: %s',
    async (_name, connect) => {
      const { client, close } = await connect(servers.ports, authority.tls)
      const store = redisStore(client)
      for (const key of Array.from({ length: 6 }, () => uniqueName())) {
        // six keys: on each shard of a Cluster some
        await acquireOrThrow(store, key, 'a')
        expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
        const waiter = await waitInQueue(client, key, 'b')
        await store.release(makeGrant(key, 'a'))
        await waiter.token
        await waiter.close()
      }
      await store.close()
      await close()
    },
  )
})
