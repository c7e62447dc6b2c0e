// The settings from which the CLI creates a client of either Redis library.
import { backoffMs } from '../../../core/backoff.js'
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

export const COMMAND_TIMEOUT_MS = 5_000

/** `retries` counts from 0. The jitter keeps the clients of a restarted server from reconnecting all at once. */
export const reconnectDelayMs = (retries: number): number =>
  backoffMs(retries + 1, { minMs: 100, maxMs: 2_000 }, Math.random())
