// The Redis clients that the store is tested with.
import { Cluster as Cluster6, Redis as Redis6 } from 'ioredis'
import { Cluster as Cluster5, Redis as Redis5 } from 'ioredis5'
import * as nodeRedis6 from 'redis'
import * as nodeRedis5 from 'redis5'
import type { RedisClient } from '../../../src/stores/redis/index.js'
import type { RedisCluster, RedisReplication } from '../../servers/redis.js'

/** A connected client. */
export interface ConnectedClient {
  readonly client: RedisClient
  close(): Promise<void> | void
}

export interface ClientKind {
  readonly name: string
  /** New clients, without listeners and not awaited. */
  readonly create: {
    standalone(port: number, options?: object): RedisClient
    cluster(cluster: Pick<RedisCluster, 'ports'>, options?: object): RedisClient
    sentinel(replication: { readonly name: string; readonly sentinelPorts: readonly number[] }): RedisClient
  }
  standalone(port: number, user?: { username: string; password: string }): Promise<ConnectedClient>
  cluster(cluster: Pick<RedisCluster, 'ports'>): Promise<ConnectedClient>
  sentinel(replication: RedisReplication): Promise<ConnectedClient>
  /**
   * Sends the connection for wake-ups to another port, in a Cluster and through Sentinel to one for each node.
   * `received` is called for each message on it.
   */
  routeWakeUpsThrough(client: RedisClient, port: number | ReadonlyMap<number, number>, received?: () => void): void
}

const quiet = () => {}
const host = '127.0.0.1'

/** Other addresses for the nodes of a Cluster, in the form of both drivers. */
const addresses = (ports: ReadonlyMap<number, number>) =>
  Object.fromEntries([...ports].map(([port, other]) => [`${host}:${port}`, { host, port: other }]))

/** Makes `duplicate` of a client use other arguments, and passes what it makes to `look`. */
function duplicateWith<Made>(
  client: RedisClient,
  more: (given: unknown[]) => unknown[],
  inspect: (made: Made) => void,
): void {
  const able = client as unknown as { duplicate(...options: unknown[]): Made }
  const duplicate = able.duplicate.bind(able)
  able.duplicate = (...given) => {
    const made = duplicate(...more(given))
    inspect(made)
    return made
  }
}

type Primary = RedisClient & { readonly options?: { readonly socket?: { readonly port?: number } } }
type Execute = (readonly: boolean, work: (primary: Primary) => unknown) => Promise<unknown>

type Subscribe = (channel: string, listener: (...message: string[]) => void) => Promise<unknown>

const ioredis = (name: string, Redis: typeof Redis6, Cluster: typeof Cluster6): ClientKind => ({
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
    client.on('error', quiet)
    return { client, close: () => client.disconnect() }
  },
  async cluster({ ports }) {
    const client = new Cluster(ports.map((port) => ({ host, port })))
    client.on('error', quiet)
    return { client, close: () => client.disconnect() }
  },
  async sentinel({ name: group, sentinelPorts }) {
    const client = new Redis({ sentinels: sentinelPorts.map((port) => ({ host, port })), name: group })
    client.on('error', quiet)
    return { client, close: () => client.disconnect() }
  },
  routeWakeUpsThrough(client, port, received = quiet) {
    const more = ([first, second]: unknown[]): unknown[] =>
      typeof port === 'number'
        ? [{ ...(first as object), port }]
        : 'isCluster' in client && client.isCluster
          ? [first, { ...(second as object), natMap: addresses(port) }]
          : [{ ...(first as object), natMap: addresses(port) }]
    duplicateWith<InstanceType<typeof Redis6>>(client, more, (made) => {
      made.on('message', received).on('smessage' as 'message', received)
    })
  },
})

const nodeRedis = (name: string, driver: typeof nodeRedis6): ClientKind => ({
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
    client.on('error', quiet)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  async cluster({ ports }) {
    const client = driver.createCluster({ rootNodes: ports.map((port) => ({ socket: { host, port } })) })
    client.on('error', quiet)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  async sentinel({ name: group, sentinelPorts }) {
    const client = driver.createSentinel({
      name: group,
      sentinelRootNodes: sentinelPorts.map((port) => ({ host, port })),
      scanInterval: 200,
    })
    client.on('error', quiet)
    await client.connect()
    return { client, close: () => client.destroy() }
  },
  routeWakeUpsThrough(client, port, received = quiet) {
    if ('getMasterNode' in client && typeof port !== 'number') {
      // Through Sentinel the store duplicates the client of the primary.
      const sentinel = client as unknown as { _execute: Execute }
      const execute = sentinel._execute.bind(sentinel)
      sentinel._execute = (readonly, work) =>
        execute(readonly, (primary) => {
          const nodePort = primary.options?.socket?.port ?? 0
          this.routeWakeUpsThrough(primary, port.get(nodePort) ?? nodePort, received)
          return work(primary)
        })
      return
    }
    const other = typeof port === 'number' ? { socket: { host, port } } : { nodeAddressMap: addresses(port) }
    const more = ([given]: unknown[]) => [{ ...(given as object | undefined), ...other }]
    duplicateWith<{ subscribe: Subscribe; sSubscribe: Subscribe }>(client, more, (made) => {
      const through =
        (subscribe: Subscribe): Subscribe =>
        (channel, listener) =>
          subscribe(channel, (...message) => {
            received()
            listener(...message)
          })
      made.subscribe = through(made.subscribe.bind(made))
      made.sSubscribe = through(made.sSubscribe.bind(made))
    })
  },
})

export const clientKinds: readonly ClientKind[] = [
  ioredis('ioredis 6', Redis6, Cluster6),
  ioredis('ioredis 5', Redis5 as unknown as typeof Redis6, Cluster5 as unknown as typeof Cluster6),
  nodeRedis('node-redis 6', nodeRedis6),
  nodeRedis('node-redis 5', nodeRedis5 as unknown as typeof nodeRedis6),
]

export function getClientKind(name: string): ClientKind {
  const found = clientKinds.find((kind) => kind.name === name)
  if (found === undefined) throw new Error(`no client ${name}`)
  return found
}

/**
 * A client that sends each command twice and gives the second answer, as after a connection that broke before the
 * first.
 */
export async function connectRepeatingClient(port: number): Promise<ConnectedClient> {
  const client = new Redis6({ host, port }).on('error', quiet)
  const repeating: RedisClient = {
    status: client.status,
    options: client.options,
    duplicate: (override?: object) => client.duplicate(override),
    async call(name, ...args) {
      await client.call(name, ...args).catch(quiet)
      return await client.call(name, ...args)
    },
  }
  return { client: repeating, close: () => client.disconnect() }
}
