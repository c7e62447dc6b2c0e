// A primary and a replica behind one address, like a provider's primary endpoint or HAProxy.
import { type TcpProxy, tcpProxy } from '../../src/testing/proxy.js'
import { hasReplicationInfo, RedisServer, redisCli } from './redis.js'
import { waitUntil } from './waiting.js'

export class RedisPrimaryEndpoint {
  readonly proxy: TcpProxy
  /** The primary comes first. */
  readonly #servers: [RedisServer, RedisServer]

  private constructor(proxy: TcpProxy, servers: [RedisServer, RedisServer]) {
    this.proxy = proxy
    this.#servers = servers
  }

  static async start(): Promise<RedisPrimaryEndpoint> {
    const primary = await RedisServer.start()
    return RedisPrimaryEndpoint.#startProxy([primary, await RedisServer.startReplicaOf(primary)])
  }

  /** A Cluster of one shard. Its replica rejects commands with MOVED, and not with READONLY. */
  static async startClustered(): Promise<RedisPrimaryEndpoint> {
    const [primary, replica] = await Promise.all([
      RedisServer.startSingleNodeCluster(),
      RedisServer.start('--cluster-enabled', 'yes'),
    ])
    const primaryId = await redisCli(primary.port, 'cluster', 'myid')

    // With equal epochs, the primary may raise its own later, and then ties with the replica that takes over.
    await redisCli(primary.port, 'cluster', 'bumpepoch')
    await redisCli(primary.port, 'cluster', 'meet', '127.0.0.1', String(replica.port))
    await waitUntil(
      'the nodes meet',
      async () => (await redisCli(replica.port, 'cluster', 'replicate', primaryId)) === 'OK',
    )

    await waitUntil('the replica has synced', () => hasReplicationInfo(replica, 'master_link_status:up'))
    await waitUntil(
      'the primary lists its replica',
      async () => (await redisCli(primary.port, 'cluster', 'replicas', primaryId)) !== '',
    )
    // A replica takes over only the slots that it has heard of.
    await waitUntil('the replica knows all slots', async () =>
      (await redisCli(replica.port, 'cluster', 'info')).includes('assigned:16384'),
    )
    return RedisPrimaryEndpoint.#startProxy([primary, replica])
  }

  static async #startProxy(servers: [RedisServer, RedisServer]): Promise<RedisPrimaryEndpoint> {
    // A getter, so that new connections follow `failOver`.
    const target = {
      get port() {
        return servers[0].port
      },
    }
    return new RedisPrimaryEndpoint(await tcpProxy(target), servers)
  }

  get url(): string {
    return `redis://${this.proxy.host}:${this.proxy.port}`
  }

  get primary(): RedisServer {
    return this.#servers[0]
  }

  /** Swaps the roles, and sends new connections to the new primary. Open connections stay with the old one. */
  async failOver(): Promise<void> {
    const [primary, replica] = this.#servers
    const isClustered = (await redisCli(primary.port, 'info', 'cluster')).includes('cluster_enabled:1')
    await (isClustered ? redisCli(replica.port, 'cluster', 'failover', 'takeover') : redisCli(primary.port, 'failover'))

    await waitUntil('the new primary', () => hasReplicationInfo(replica, 'role:master'))
    await waitUntil('the new replica', () => hasReplicationInfo(primary, 'master_link_status:up'))
    this.#servers.reverse()
  }

  /** Makes the open connections half-open, so that they deliver nothing but do not close. New connections work. */
  silence(): void {
    this.proxy.halfOpen('server')
  }

  async stop(): Promise<void> {
    await Promise.all([this.proxy.close(), ...this.#servers.map((server) => server.stop())])
  }
}
