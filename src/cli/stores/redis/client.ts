// A common interface for ioredis and node-redis, on one server, with Sentinel and in a Cluster. Both clients retry for
// ever, so this file adds a timeout for the first connection, and turns its error into one line.
import { type Command, wireOf } from '../../../stores/redis/driver/client.js'
import type { RedisClient } from '../../../stores/redis/index.js'
import { importClient } from '../../clients.js'
import { type Advice, CONNECT_MS, unreachable } from '../unreachable.js'
import type { Host, TlsOptions } from '../url.js'
import { ioredisClient } from './ioredis.js'
import { nodeRedisClient } from './node-redis.js'

/** A parsed Redis URL. */
export interface RedisTarget {
  readonly user: string | undefined
  readonly password: string | undefined
  readonly db: number
  readonly tls: TlsOptions | undefined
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

/** The operations that differ between the two clients. */
export interface Driver {
  readonly client: RedisClient
  /** Starts to connect, and retries until `close`. */
  connect(events: ConnectEvents): void
  /** Makes commands fail at once until the client is connected. In a quorum, a queued command would arrive late. */
  failFast(): void
  /** The addresses of a Cluster's masters, in the same order as the store lists them. */
  masters(): readonly Host[]
  /** Ends the connection, at once. */
  close(): void
}

/** Sends a command to one server. */
export type Send = (...command: Command) => Promise<unknown>

export interface RedisConnection {
  readonly client: RedisClient
  /** Resolves when commands can be sent. Throws `CliError` 69. The client goes on connecting. */
  ready(shown: string): Promise<void>
  /** Sends a command to the server that has the key. */
  send(key: string, ...command: Command): Promise<unknown>
  /** Lists the servers that store leases. `where` is undefined if there is only one. */
  servers(): Promise<{ readonly where: Host | undefined; readonly send: Send }[]>
  close(): void
}

export async function openRedis(target: RedisTarget): Promise<RedisConnection> {
  const found = await importClient('a redis: URL', ['ioredis', 'redis'])
  const driver = found.name === 'ioredis' ? ioredisClient(found.module, target) : nodeRedisClient(found.module, target)
  const wire = wireOf(driver.client)
  return {
    client: driver.client,
    ready: (shown) => connected(driver, target, shown),
    send: (key, ...command) => wire.send(key, command),
    async servers() {
      const addresses = driver.masters()
      return (await wire.masters()).map((send, place) => ({
        where: addresses[place],
        send: (...command) => send(command),
      }))
    },
    close: () => driver.close(),
  }
}

/**
 * Waits for the first connection. A single server fails at its first error. Several servers may be in a failover, so
 * they get the whole timeout.
 */
function connected(driver: Driver, { at, tls }: RedisTarget, shown: string): Promise<void> {
  const isSingle = at.is === 'server' || at.is === 'socket'
  return new Promise((resolve, reject) => {
    let last = new Error('ETIMEDOUT')
    let isOver = false
    const onDetail = (error: Error) => {
      // Keep a specific error: a generic "connection closed" usually follows it.
      if (last.message === 'ETIMEDOUT' || !NAMES_NO_CAUSE.test(error.message)) last = error
    }
    const fail = () => {
      if (isOver) return
      isOver = true
      clearTimeout(timer)
      driver.failFast()
      reject(unreachable(shown, last, tls === undefined ? ADVICE : [...TLS_ADVICE, ...ADVICE]))
    }
    const timer = setTimeout(fail, CONNECT_MS)
    driver.connect({
      onReady() {
        isOver = true
        clearTimeout(timer)
        resolve()
      },
      onError(error) {
        onDetail(error)
        if (isSingle || REFUSAL.test(last.message)) fail()
      },
      onDetail,
    })
  })
}

const NAMES_NO_CAUSE = /^(All sentinels|Failed to refresh|Connection is closed|None of startup|All the root nodes)/

/** Errors that a retry cannot fix. */
const REFUSAL = /^(WRONGPASS|NOAUTH|NOPERM|ERR|DENIED) /

const ADVICE: readonly Advice[] = [
  [
    /^NOAUTH/,
    'the server wants a password, and the URL has none: redis://USER:PASSWORD@HOST, or redis://:PASSWORD@HOST',
    'instead',
  ],
  [/^WRONGPASS|without any password configured/, 'check the user name and the password in the URL'],
  [/DB index is out of range/, 'check the number of the database at the end of the URL'],
  [/certificate|self-signed|CERT_|ALTNAME/i, 'give the certificate of its authority with ?ca=FILE'],
  [
    /wrong version number|packet length too long|ECONNRESET|Socket closed unexpectedly/,
    'one side speaks TLS and the other does not: rediss: is with, redis: without',
  ],
  [/cluster support disabled/, 'this is no Cluster: use a redis: URL'],
  [/^Connection is closed|All the root nodes/, 'none of the servers in the URL can be reached: check hosts and ports'],
  [/sentinel/i, 'check the addresses of the sentinels and the name of the primary'],
]

/** With TLS two of these errors can have further causes. */
const TLS_ADVICE: readonly Advice[] = [
  [
    /^ETIMEDOUT/,
    'no answer within 5 s: check host and port; a server without TLS never answers a rediss: URL',
    'instead',
  ],
  [
    /Connection is closed|All the root nodes/,
    'none of the servers in the URL can be reached: check hosts and ports; that these ports speak TLS; and that the certificates are trusted: ?ca=FILE',
  ],
]
