// The interface that hides the differences between ioredis and node-redis.
import type { Breaks } from './breaks.js'

/** The name of a command, then its arguments. */
export type Command = [name: string, ...args: string[]]

/** The same interface to all kinds of clients. */
export interface Driver {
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
