// Shared setup for the tests of the NATS store: a server, direct and proxied connections to it, and buckets.
import { Kvm } from '@nats-io/kv'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { type NatsKv, type NatsStore, natsStore } from '../../../src/stores/nats/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { ServerProxy } from '../../servers/address.js'
import { NatsServer } from '../../servers/nats.js'

/** The requests that a store has sent to a bucket. */
export interface RequestCounts {
  reads: number
  writes: number
  /** The most writes that were in flight at the same time. */
  maxConcurrentWrites: number
}

/** Wraps a bucket to count its reads and writes. */
export function countRequests(bucket: NatsKv): { kv: NatsKv; counts: RequestCounts } {
  const counts: RequestCounts = { reads: 0, writes: 0, maxConcurrentWrites: 0 }
  let writesInFlight = 0
  const kv: NatsKv = {
    get(key) {
      counts.reads++
      return bucket.get(key)
    },
    put(key, data, options) {
      counts.writes++
      counts.maxConcurrentWrites = Math.max(counts.maxConcurrentWrites, ++writesInFlight)
      return bucket.put(key, data, options).finally(() => writesInFlight--)
    },
    delete: (key, options) => bucket.delete(key, options),
    keys: () => bucket.keys(),
    watch: (options) => bucket.watch(options),
    status: () => bucket.status(),
  }
  return { kv, counts }
}

/** Starts a proxy for `server`. Between `revoke` and `restore`, it leads to a server that rejects authentication. */
export async function startRevocableLogin(server: NatsServer, defer: (cleanUp: () => Promise<void>) => void) {
  const rejectingServer = await NatsServer.start('authorization { user: other, password: other }')
  defer(() => rejectingServer.stop())
  const proxy = await ServerProxy.start(server)
  defer(() => proxy.stop())

  return {
    port: proxy.port,
    revoke() {
      proxy.moveTo(rejectingServer)
      proxy.silence()
      proxy.closeHalfOpen()
    },
    restore: () => proxy.moveTo(server),
  }
}

export class NatsFixture {
  readonly server: NatsServer
  readonly #connections: NatsConnection[] = []
  readonly #proxies: TcpProxy[] = []

  private constructor(server: NatsServer) {
    this.server = server
  }

  static async start(): Promise<NatsFixture> {
    return new NatsFixture(await NatsServer.start())
  }

  async connect(port = this.server.port): Promise<NatsConnection> {
    const connection = await connect({
      servers: `nats://127.0.0.1:${port}`,
      reconnectTimeWait: 100,
      maxReconnectAttempts: -1,
    })
    this.#connections.push(connection)
    return connection
  }

  /** Creates or opens a bucket, on a new connection. Pass a proxy's port to connect through that proxy. */
  async createBucket(name: string, options: object = {}, port = this.server.port) {
    return await new Kvm(await this.connect(port)).create(name, options)
  }

  async createStore(name: string, port = this.server.port): Promise<NatsStore> {
    return natsStore(await this.createBucket(name, {}, port))
  }

  async startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: this.server.port })
    this.#proxies.push(proxy)
    return proxy
  }

  async close(): Promise<void> {
    for (const connection of this.#connections) await connection.close().catch(() => {})
    for (const proxy of this.#proxies) await proxy.close()
    await this.server.stop()
  }
}
