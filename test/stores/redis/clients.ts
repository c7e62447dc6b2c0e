// The Redis clients that the stores are tested with: two major versions each of ioredis and node-redis, behind one
// interface.
import { Cluster as Cluster6, Redis as Redis6 } from 'ioredis'
import { Cluster as Cluster5, Redis as Redis5 } from 'ioredis5'
import * as nodeRedis6 from 'redis'
import * as nodeRedis5 from 'redis5'
import type { RedisClient } from '../../../src/stores/redis/index.js'
import type { RedisCluster, RedisReplication } from '../../servers/redis.js'

export interface ConnectedClient {
  readonly client: RedisClient
  close(): Promise<void> | void
}

/** One version of a client library. Its connecting methods return clients whose error events are ignored. */
export interface ClientKind {
  readonly name: string
  /** Creates clients without adding listeners or waiting for a connection, as `redisConnection` expects. */
  readonly create: {
    standalone(port: number, options?: object): RedisClient
    cluster(cluster: Pick<RedisCluster, 'ports'>, options?: object): RedisClient
    sentinel(replication: { readonly name: string; readonly sentinelPorts: readonly number[] }): RedisClient
  }
  standalone(port: number, user?: { username: string; password: string }): Promise<ConnectedClient>
  cluster(cluster: Pick<RedisCluster, 'ports'>): Promise<ConnectedClient>
  sentinel(replication: RedisReplication): Promise<ConnectedClient>
  /**
   * Routes the Pub/Sub connection, which delivers wake-ups, to another port. For a Cluster or Sentinel, pass a map from
   * each node's port to its replacement. `onMessage` is called for each message on that connection.
   */
  routeWakeUpsThrough(client: RedisClient, port: number | ReadonlyMap<number, number>, onMessage?: () => void): void
}

const noop = () => {}
const host = '127.0.0.1'

/** Converts a map of ports to the format of `natMap` in ioredis and `nodeAddressMap` in node-redis. */
const toAddressMap = (ports: ReadonlyMap<number, number>) =>
  Object.fromEntries([...ports].map(([port, newPort]) => [`${host}:${port}`, { host, port: newPort }]))

/** Patches `client.duplicate`, with which a store opens its Pub/Sub connection. */
function interceptDuplicate<Duplicate>(
  client: RedisClient,
  rewriteArgs: (args: unknown[]) => unknown[],
  onDuplicate: (duplicate: Duplicate) => void,
): void {
  const patchable = client as unknown as { duplicate(...options: unknown[]): Duplicate }
  const createDuplicate = patchable.duplicate.bind(patchable)
  patchable.duplicate = (...args) => {
    const duplicate = createDuplicate(...rewriteArgs(args))
    onDuplicate(duplicate)
    return duplicate
  }
}

type PrimaryClient = RedisClient & { readonly options?: { readonly socket?: { readonly port?: number } } }
type SentinelExecute = (readonly: boolean, work: (primary: PrimaryClient) => unknown) => Promise<unknown>

type Subscribe = (channel: string, listener: (...message: string[]) => void) => Promise<unknown>

const ioredisKind = (name: string, Redis: typeof Redis6, Cluster: typeof Cluster6): ClientKind => ({
  name,
  create: {
    standalone: (port, options) => new Redis({ host, port, ...options }),
    cluster: ({ ports }, options) =>
      new Cluster(
        ports.map((port) => ({ host, port })),
        options && { redisOptions: options },
      ),
    sentinel: ({ name, sentinelPorts }) =>
      new Redis({ name, sentinels: sentinelPorts.map((port) => ({ host, port })) }),
  },
  async standalone(port, user) {
    const client = new Redis({ host, port, ...user })
    client.on('error', noop)
    return { client, close: () => client.disconnect() }
  },
  async cluster({ ports }) {
    const client = new Cluster(ports.map((port) => ({ host, port })))
    client.on('error', noop)
    return { client, close: () => client.disconnect() }
  },
  async sentinel({ name: group, sentinelPorts }) {
    const client = new Redis({ sentinels: sentinelPorts.map((port) => ({ host, port })), name: group })
    client.on('error', noop)
    return { client, close: () => client.disconnect() }
  },
  routeWakeUpsThrough(client, port, onMessage = noop) {
    // The options are the second argument of a Cluster's `duplicate`, and otherwise the first.
    const addRoute = ([first, second]: unknown[]): unknown[] =>
      typeof port === 'number'
        ? [{ ...(first as object), port }]
        : 'isCluster' in client && client.isCluster
          ? [first, { ...(second as object), natMap: toAddressMap(port) }]
          : [{ ...(first as object), natMap: toAddressMap(port) }]
    interceptDuplicate<InstanceType<typeof Redis6>>(client, addRoute, (duplicate) => {
      duplicate.on('message', onMessage).on('smessage' as 'message', onMessage)
    })
  },
})

const nodeRedisKind = (name: string, driver: typeof nodeRedis6): ClientKind => ({
  name,
  create: {
    standalone: (port, options) => driver.createClient({ url: `redis://${host}:${port}`, ...options }),
    cluster: ({ ports }, options) =>
      driver.createCluster({
        rootNodes: ports.map((port) => ({ socket: { host, port } })),
        ...(options && { defaults: options }),
      }),
    sentinel: ({ name, sentinelPorts }) =>
      driver.createSentinel({ name, sentinelRootNodes: sentinelPorts.map((port) => ({ host, port })) }),
  },
  async standalone(port, user) {
    const client = driver.createClient({ ...user, socket: { host, port } })
    client.on('error', noop)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  async cluster({ ports }) {
    const client = driver.createCluster({ rootNodes: ports.map((port) => ({ socket: { host, port } })) })
    client.on('error', noop)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  async sentinel({ name: group, sentinelPorts }) {
    const client = driver.createSentinel({
      name: group,
      sentinelRootNodes: sentinelPorts.map((port) => ({ host, port })),
      scanInterval: 200,
    })
    client.on('error', noop)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  routeWakeUpsThrough(client, port, onMessage = noop) {
    if ('getMasterNode' in client && typeof port !== 'number') {
      // With Sentinel, the store duplicates the client of the primary.
      const sentinel = client as unknown as { _execute: SentinelExecute }
      const execute = sentinel._execute.bind(sentinel)
      sentinel._execute = (readonly, work) =>
        execute(readonly, (primary) => {
          const nodePort = primary.options?.socket?.port ?? 0
          this.routeWakeUpsThrough(primary, port.get(nodePort) ?? nodePort, onMessage)
          return work(primary)
        })
      return
    }

    const route = typeof port === 'number' ? { socket: { host, port } } : { nodeAddressMap: toAddressMap(port) }
    const addRoute = ([options]: unknown[]) => [{ ...(options as object | undefined), ...route }]
    interceptDuplicate<{ subscribe: Subscribe; sSubscribe: Subscribe }>(client, addRoute, (duplicate) => {
      const reportingMessages =
        (subscribe: Subscribe): Subscribe =>
        (channel, listener) =>
          subscribe(channel, (...message) => {
            onMessage()
            listener(...message)
          })
      duplicate.subscribe = reportingMessages(duplicate.subscribe.bind(duplicate))
      duplicate.sSubscribe = reportingMessages(duplicate.sSubscribe.bind(duplicate))
    })
  },
})

export const clientKinds: readonly ClientKind[] = [
  ioredisKind('ioredis 6', Redis6, Cluster6),
  ioredisKind('ioredis 5', Redis5 as unknown as typeof Redis6, Cluster5 as unknown as typeof Cluster6),
  nodeRedisKind('node-redis 6', nodeRedis6),
  nodeRedisKind('node-redis 5', nodeRedis5 as unknown as typeof nodeRedis6),
]

export function getClientKind(name: string): ClientKind {
  const found = clientKinds.find((kind) => kind.name === name)
  if (found === undefined) throw new Error(`no client ${name}`)
  return found
}

/**
 * Connects a client that sends each command twice and returns the second response. A real client does this if its
 * connection breaks before the first response arrives.
 */
export async function connectRepeatingClient(port: number): Promise<ConnectedClient> {
  const client = new Redis6({ host, port }).on('error', noop)
  const repeating: RedisClient = {
    status: client.status,
    options: client.options,
    duplicate: (override?: object) => client.duplicate(override),
    async call(name, ...args) {
      await client.call(name, ...args).catch(noop)
      return await client.call(name, ...args)
    },
  }
  return { client: repeating, close: () => client.disconnect() }
}
