// What the tests of the NATS store share: a server, connections to it, straight or through a proxy, and buckets.
import { Kvm } from '@nats-io/kv'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { type NatsKv, type NatsStore, natsStore } from '../../../src/stores/nats/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { ServerProxy } from '../../servers/address.js'
import { NatsServer } from '../../servers/nats.js'

/** What a store asks of a bucket. */
export interface RequestCounts {
  reads: number
  writes: number
  /** The most writes that were under way at once. */
  maxConcurrentWrites: number
}

/** A bucket that counts what it is asked. */
export function countRequests(bucket: NatsKv): { kv: NatsKv; asked: RequestCounts } {
  const asked: RequestCounts = { reads: 0, writes: 0, maxConcurrentWrites: 0 }
  let underWay = 0
  const kv: NatsKv = {
    get(key) {
      asked.reads++
      return bucket.get(key)
    },
    put(key, data, options) {
      asked.writes++
      asked.maxConcurrentWrites = Math.max(asked.maxConcurrentWrites, ++underWay)
      return bucket.put(key, data, options).finally(() => underWay--)
    },
    delete: (key, options) => bucket.delete(key, options),
    keys: () => bucket.keys(),
    watch: (options) => bucket.watch(options),
    status: () => bucket.status(),
  }
  return { kv, asked }
}

/** An address of `server`. Between `revoke` and `restore`, it leads to a server that refuses the login. */
export async function startRevocableLogin(server: NatsServer, defer: (cleanUp: () => Promise<void>) => void) {
  const refusing = await NatsServer.start('authorization { user: other, password: other }')
  defer(() => refusing.stop())
  const address = await ServerProxy.start(server)
  defer(() => address.stop())
  return {
    port: address.port,
    revoke() {
      address.moveTo(refusing)
      address.silence()
      address.closeHalfOpen()
    },
    restore: () => address.moveTo(server),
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

  /** A bucket, by a connection of its own. */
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
