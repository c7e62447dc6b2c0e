// Leases work over TLS, through Sentinel and in a Cluster. The connection for wake-ups is a duplicate of the client,
// and needs TLS too.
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

const ignoreErrors = <Client extends { on(event: 'error', listener: () => void): unknown }>(client: Client): Client => {
  client.on('error', () => {})
  return client
}

type Connect = (ports: readonly number[], tls: { ca: Buffer }) => Promise<ConnectedClient>

const ioredisClusterConnector =
  (ClusterClient: typeof Cluster): Connect =>
  async (ports, tls) => {
    const client = ignoreErrors(
      new ClusterClient(
        ports.map((port) => ({ host, port })),
        { redisOptions: { tls }, dnsLookup: (address, callback) => callback(null, address) },
      ),
    )
    return { client, close: () => client.disconnect() }
  }

const ioredisSentinelConnector =
  (Client: typeof Redis): Connect =>
  async (ports, tls) => {
    const sentinels = ports.map((port) => ({ host, port }))
    const client = ignoreErrors(
      new Client({ name: 'holdfast', sentinels, enableTLSForSentinelMode: true, tls, sentinelTLS: tls }),
    )
    return { client, close: () => client.disconnect() }
  }

const connectNodeRedisCluster: Connect = async (ports, tls) => {
  const rootNodes = ports.map((port) => ({ socket: { host, port, tls: true as const, ...tls } }))
  const client = ignoreErrors(createCluster({ rootNodes, defaults: { socket: { tls: true, ...tls } } }))
  await client.connect()
  return { client: client as RedisClient, close: () => client.destroy() }
}

const connectNodeRedisSentinel: Connect = async (ports, tls) => {
  const options = { socket: { tls: true as const, ...tls } }
  const client = ignoreErrors(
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
    ioredisSentinelConnector(Redis),
    ioredisSentinelConnector(Redis5 as unknown as typeof Redis),
    connectNodeRedisSentinel,
  ],
  [
    'in a Cluster',
    () => startTlsCluster(authority),
    ioredisClusterConnector(Cluster),
    ioredisClusterConnector(Cluster5 as unknown as typeof Cluster),
    connectNodeRedisCluster,
  ],
] as const)('%s', (_, startServers, connectIoredis6, connectIoredis5, connectNodeRedis) => {
  let servers: TlsServers
  beforeAll(async () => {
    servers = await startServers()
  })
  afterAll(() => servers?.stop())

  it.each([
    ['ioredis 6', connectIoredis6],
    ['ioredis 5', connectIoredis5],
    ['node-redis 6', connectNodeRedis],
  ] as const)('over TLS, a lease is renewed, and its release wakes the next waiter: %s', async (_name, connect) => {
    const { client, close } = await connect(servers.ports, authority.tls)
    const store = redisStore(client)

    // Six keys, so that each shard of a Cluster gets some.
    for (const key of Array.from({ length: 6 }, () => uniqueName())) {
      await acquireOrThrow(store, key, 'a')
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

      const waiter = await waitInQueue(client, key, 'b')
      await store.release(makeGrant(key, 'a'))
      await waiter.token // the waiter never polls, so the test times out if the wake-up is lost
      await waiter.close()
    }

    await store.close()
    await close()
  })
})
