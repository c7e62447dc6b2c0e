// The application's client: ioredis (Redis, Cluster) or node-redis (client, cluster, sentinel), recognised by its
// methods. Their types are not imported, so that an application needs only the client that it uses.
import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import type { Breaks } from './breaks.js'
import { type IoredisClient, type IoredisCluster, ioredisWire } from './ioredis.js'
import { type NodeRedisClient, type NodeRedisCluster, type NodeRedisSentinel, nodeRedisWire } from './node-redis.js'

/**
 * A client of ioredis 5 or 6 (`Redis`, also through Sentinel, or `Cluster`) or of node-redis 5 or 6 (`createClient`,
 * `createCluster`, `createSentinel`). The type names only the methods that are called.
 */
export type RedisClient = IoredisClient | IoredisCluster | NodeRedisClient | NodeRedisCluster | NodeRedisSentinel

/** The name of a command, then its arguments. */
export type Command = [name: string, ...args: string[]]

/** The same interface to all kinds of clients. */
export interface Wire {
  /** The name of the client in messages. */
  readonly client: string
  /** Whether this is a client for Clusters, where all keys of a command must be in one slot. */
  readonly cluster: boolean
  /** Counts broken connections, if the client repeats the commands that were under way. */
  readonly breaks: Breaks
  /** Sends a command to the server that has the key; without one, to any. */
  send(key: string | undefined, command: Command): Promise<unknown>
  /** Opens another connection, to this database of the server, for commands that replicas have to confirm. */
  confirmer(database: number | undefined): Confirmer
  /** A function for each master that sends it a command. */
  masters(): Promise<((command: Command) => Promise<unknown>)[]>
  /** Opens a connection for subscriptions. `sharded`: with SSUBSCRIBE, at the shard of each channel. */
  subscriber(sharded: boolean, events: SubscriberEvents): Subscriber
  /** Why no command can be sent now, and what to do; undefined when commands can be sent. */
  unusable(): string | undefined
}

/** A connection for commands that replicas have to confirm. */
export interface Confirmer {
  /** Sends a command, and then WAIT on the same connection. Gives the answers of both. */
  send(key: string, command: Command, replicas: number, timeoutMs: number): Promise<[unknown, unknown]>
  /** Whether it has ended, and will not reconnect. */
  ended(): boolean
  close(): void
}

export interface SubscriberEvents {
  onMessage(channel: string, message: string): void
  /** The connection is up, for the first time or again. Earlier subscriptions may be lost. */
  onUp(): void
}

export interface Subscriber {
  /** Resolves when the subscription is in place. */
  subscribe(channel: string): Promise<unknown>
  unsubscribe(channel: string): Promise<unknown>
  /** Closes the connection at once. */
  close(): void
}

const EXPECTED =
  'must be a client of ioredis 5 or 6 (new Redis, new Cluster) or of node-redis 5 or 6 (createClient, createCluster, createSentinel)'

/** Recognises the kind of a client. Throws InvalidArgumentError when it is none of them. */
export function wireOf(client: unknown): Wire {
  if (typeof client !== 'object' || client === null) throw new InvalidArgumentError('client', client, EXPECTED)
  if (hasMethods(client, 'call', 'duplicate') && 'status' in client) {
    const { isCluster } = client as { isCluster?: unknown }
    return ioredisWire(client as IoredisClient | IoredisCluster, isCluster === true)
  }
  if (hasMethods(client, 'sendCommand', 'connect') && 'isOpen' in client) {
    if (hasMethods(client, 'nodeClient')) return nodeRedisWire({ kind: 'cluster', client: client as NodeRedisCluster })
    if (hasMethods(client, 'getMasterNode', 'use')) {
      return nodeRedisWire({ kind: 'sentinel', client: client as NodeRedisSentinel })
    }
    if (hasMethods(client, 'subscribe', 'duplicate') && !('totalClients' in client)) {
      return nodeRedisWire({ kind: 'client', client: client as NodeRedisClient })
    }
    if ('totalClients' in client) {
      throw new InvalidArgumentError(
        'client',
        client,
        `${EXPECTED}, and not a pool: give it the client of createClient`,
      )
    }
  }
  if (hasMethods(client, 'multi', 'exec') && 'isPipeline' in client) {
    throw new InvalidArgumentError('client', client, `${EXPECTED}, and not a pipeline`)
  }
  throw new InvalidArgumentError('client', client, EXPECTED)
}
