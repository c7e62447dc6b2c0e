// The interface through which the command connects with either Redis client, and the settings that both use.
import { backoffMs } from '../../../core/backoff.js'
import type { RedisClient } from '../../../stores/redis/index.js'
import type { Host, TlsOptions } from '../url.js'

/** A parsed Redis URL. */
export interface RedisTarget {
  readonly user: string | undefined
  readonly password: string | undefined
  readonly db: number
  readonly tls: TlsOptions | undefined
  /** The version of IP, or 0 for both. */
  readonly family?: number
  readonly at:
    | { readonly is: 'server'; readonly host: Host }
    | { readonly is: 'socket'; readonly path: string }
    | {
        readonly is: 'sentinel'
        readonly hosts: readonly Host[]
        readonly name: string
        readonly user: string | undefined
        readonly password: string | undefined
      }
    | { readonly is: 'cluster'; readonly hosts: readonly Host[] }
}

export interface ConnectEvents {
  /** Commands can be sent. */
  onReady(): void
  /** An attempt has failed. */
  onError(error: Error): void
  /** One of several servers has failed; others may still answer. */
  onDetail(error: Error): void
}

export interface Connector {
  readonly client: RedisClient
  /** Starts to connect, and retries until `close`. */
  connect(events: ConnectEvents): void
  /**
   * Called when the wait for the first connection has failed. Until the client connects, commands then fail at once
   * instead of being queued. This matters in a quorum, which carries on without an unreachable server. When that server
   * came back, it would get the queued commands much too late.
   */
  failFast(): void
  /** The addresses of a Cluster's masters, in the same order as the store lists them. */
  masters(): readonly Host[]
  /** Ends the connection, at once. */
  close(): void
}

export const COMMAND_TIMEOUT_MS = 5_000

/** `retries` counts from 0. The jitter keeps the clients of a restarted server from reconnecting all at once. */
export const reconnectDelayMs = (retries: number): number =>
  backoffMs(retries + 1, { minMs: 100, maxMs: 2_000 }, Math.random())
