// Opens, protects and ends the mysql2 pools of `mysqlHoldfast`. Unlike pg, mysql2 itself frees the place of a borrowed
// connection that has ended.
import { callHidingPasswords } from '../core/passwords.js'
import type { MysqlFenceConnection, MysqlPool } from '../stores/mysql/index.js'
import { readMysqlTls } from '../tls/mysql.js'
import { isTlsParameter, parametersOf } from '../tls/parameters.js'
import { type Closing, endPools, PoolEnd, type Socket } from './pool-end.js'
import { KEEP_ALIVE_DELAY_MS, type PoolSettings, STORE_POOL_SIZE, toPoolSettings, toTlsQuery } from './pool-settings.js'

const DEFAULT_PORT = 3_306

type Pool = MysqlPool & MysqlFenceConnection & { end(): Promise<void> }
export type Mysql2 = { createPool(options: never): Pool }

export interface MysqlPools {
  readonly pool: Pool
  readonly storePool: Pool
  end(closing: Closing): Promise<void>
}

interface PoolInternals {
  on(event: 'connection', listener: () => void): unknown
  readonly pool: { readonly _allConnections?: { toArray(): { readonly stream?: Socket }[] } }
}

export function openMysqlPools(driver: Mysql2, connection: unknown): MysqlPools {
  const given = toPoolSettings('connection', connection, 'uri')
  const settings = callHidingPasswords(() => withMissingTls(withKeepAlive(given)))

  const application = open(driver, settings)
  const store = open(driver, { ...settings, connectionLimit: STORE_POOL_SIZE, waitForConnections: true, queueLimit: 0 })
  return {
    pool: application.pool,
    storePool: store.pool,
    end: (closing) => endPools(application.end, [store.end], closing),
  }
}

// Settings

/** mysql2 turns keepalive on, but with the system's delay, which is usually two hours. */
function withKeepAlive(given: PoolSettings): PoolSettings {
  // A setting would override the same parameter of the URL.
  const inUrl = parametersOf(String(given.uri)).get('keepAliveInitialDelay')
  const keepAliveInitialDelay = given.keepAliveInitialDelay ?? (inUrl === null ? KEEP_ALIVE_DELAY_MS : Number(inUrl))
  return { ...given, keepAliveInitialDelay }
}

/** Adds the `ssl` setting if the URL asks for TLS. As in mysql2, the URL overrides `ssl: false`, but no other value. */
function withMissingTls(given: PoolSettings): PoolSettings {
  if (given.ssl || typeof given.uri !== 'string' || given.uri === '') return given
  const tls = readMysqlTls(toTlsQuery('connection', given.uri), findTcpAddress(given, new URL(given.uri)))
  if (tls === undefined || tls.isOptional) return given
  return { ...given, ...tls.options, uri: withoutTlsParameters(given.uri) }
}

function findTcpAddress(given: PoolSettings, url: URL): Parameters<typeof readMysqlTls>[1] {
  if (given.stream || given.socketPath || url.searchParams.has('socketPath')) return undefined
  return {
    host: String(given.host || url.hostname.replace(/^\[(.*)\]$/, '$1')),
    port: Number(given.port || url.port || DEFAULT_PORT),
    keepAlive: String(given.enableKeepAlive ?? url.searchParams.get('enableKeepAlive')) !== 'false',
    keepAliveInitialDelay: Number(given.keepAliveInitialDelay),
  }
}

/** mysql2 would print that it ignores these. */
function withoutTlsParameters(uri: string): string {
  const url = new URL(uri)
  url.search = String(new URLSearchParams([...url.searchParams].filter(([name]) => !isTlsParameter(name))))
  return url.href
}

// Pools

function open(driver: Mysql2, settings: PoolSettings): { pool: Pool; end: PoolEnd } {
  // mysql2 writes the parts of `uri` into the object that it receives, so each pool gets a copy.
  const pool = callHidingPasswords(() => driver.createPool({ ...settings } as never)) as Pool & PoolInternals
  // Private API of mysql2: pool._allConnections and connection.stream, to close the sockets of a server that does not
  // respond.
  const end = new PoolEnd(pool, () => pool.pool._allConnections?.toArray().map(({ stream }) => stream) ?? [])
  pool.on('connection', () => end.trackSockets())
  return { pool, end }
}
