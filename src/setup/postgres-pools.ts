// Opens, protects and ends the pg pools of `postgresHoldfast`.
import type { PgPool } from '../stores/postgres/driver/pg-pool.js'
import { closeIfBoundaryTimesOut } from '../stores/postgres/driver/query-timeout.js'
import { isTlsParameter, readSqlTls } from '../tls/parameters.js'
import { toPostgresSsl } from '../tls/postgres.js'
import { type Closing, endPools, PoolEnd, type Socket } from './pool-end.js'
import { KEEP_ALIVE_DELAY_MS, type PoolSettings, STORE_POOL_SIZE, toPoolSettings, toTlsQuery } from './pool-settings.js'

/** Without a timeout, connection attempts that hang would fill Holdfast's pool. */
const MIN_LOGIN_TIMEOUT_MS = 5_000

export type Pg = { readonly Pool: new (options: never) => PgPool & { end(): Promise<void> } }

export interface PostgresPools {
  readonly pool: PgPool
  readonly storePool: PgPool
  /** Undefined if the store listens with the settings of `storePool`, or not at all. */
  readonly listenPool: PgPool | undefined
  end(closing: Closing): Promise<void>
}

interface Client {
  on(event: 'error' | 'end', listener: () => void): unknown
  readonly connection?: { readonly stream?: Socket }
  readonly connectionParameters: { readonly ssl: unknown; readonly host: string }
}

interface Pool extends PgPool {
  end(): Promise<void>
  on(event: 'error' | 'connect', listener: (client: Client) => void): unknown
  readonly Client: new (settings: PoolSettings) => Client
  _clients?: Client[]
  _pulseQueue(): void
}

export function openPostgresPools(driver: Pg, connection: unknown, listen: unknown): PostgresPools {
  const given = toPoolSettings('connection', connection, 'connectionString')
  const settings = completeSettings(driver, 'connection', given)
  const listenSettings = readListen(given, listen)

  const application = open(driver, settings)
  protectFromBorrowers(application.pool)
  const store = openOwn(driver, settings)
  const listener = listenSettings && openOwn(driver, completeSettings(driver, 'listen', listenSettings))

  const ownEnds = listener === undefined ? [store.end] : [store.end, listener.end]
  return {
    pool: application.pool,
    storePool: store.pool,
    listenPool: listener?.pool,
    end: (closing) => endPools(application.end, ownEnds, closing),
  }
}

// Settings

/** A URL inherits the other settings, such as `ssl`. An object does not, because `connectionString` would override it. */
function readListen(given: PoolSettings, listen: unknown): PoolSettings | undefined {
  if (listen === undefined || listen === '' || listen === false) return undefined
  const own = toPoolSettings('listen', listen, 'connectionString')
  return typeof listen === 'string' ? { ...given, ...own } : own
}

function completeSettings(driver: Pg, option: string, given: PoolSettings): PoolSettings {
  return {
    ...given,
    password: given.password, // It is not enumerable in another pool's `options`.
    // The application's own stream, such as an SSH tunnel, may have no `setKeepAlive`.
    keepAlive: given.keepAlive ?? given.stream === undefined,
    keepAliveInitialDelayMillis: given.keepAliveInitialDelayMillis ?? KEEP_ALIVE_DELAY_MS,
    ...readMissingTls(driver, option, given),
  }
}

/** Returns the `ssl` setting if the URL asks for TLS, and pg would connect without it. */
function readMissingTls(driver: Pg, option: string, given: PoolSettings): PoolSettings | undefined {
  const { query: allParameters, invalid } = toTlsQuery(option, given.connectionString)
  // On Postgres, this parameter of Prisma leaves TLS optional.
  const { sslaccept, ...otherParameters } = allParameters
  const query = sslaccept === 'accept_invalid_certs' ? otherParameters : allParameters
  if (!Object.keys(query).some(isTlsParameter)) return undefined

  // If pg encrypts by itself, its certificate check is neither weakened nor tightened. As in libpq, a socket has no TLS.
  const resolved = resolveSettings(driver, given)
  if (resolved === undefined || resolved.ssl || resolved.host.startsWith('/')) return undefined

  const tls = readSqlTls({ query, invalid })
  if (tls === undefined || tls.mode === 'disable' || tls.mode === 'prefer') return undefined
  const ssl = toPostgresSsl(tls, resolved.host)
  // A parameter that pg reads overrides the setting.
  if (!resolveSettings(driver, { ...given, ssl })?.ssl)
    throw invalid('ssl', 'turns off the TLS that another asks for: remove it')
  return { ssl }
}

/**
 * Asks pg, because the result depends on its version, its defaults and `PGSSLMODE`. Returns undefined if pg rejects the
 * URL or cannot read a file, which it then also reports at each attempt to connect.
 */
function resolveSettings(
  driver: Pg,
  { connectionString, host, ssl }: PoolSettings,
): Client['connectionParameters'] | undefined {
  // Private API of pg: pool.Client and client.connectionParameters, to resolve settings without connecting.
  const { Client } = new driver.Pool({} as never) as Pool
  try {
    return new Client({ connectionString, host, ssl }).connectionParameters
  } catch {
    return undefined
  }
}

// Pools

function open(driver: Pg, settings: PoolSettings): { pool: Pool; end: PoolEnd } {
  const pool = new driver.Pool(settings as never) as Pool
  // Private API of pg: pool._clients and connection.stream, to close the sockets of a server that does not respond.
  const end = new PoolEnd(pool, () => pool._clients?.map((client) => client.connection?.stream) ?? [])

  // Without listeners, a dropped connection would crash the process. Its query rejects, and the pool replaces it.
  pool.on('error', () => {})
  pool.on('connect', (client) => {
    client.on('error', () => {})
    end.trackSockets()
  })
  return { pool, end }
}

function openOwn(driver: Pg, settings: PoolSettings): ReturnType<typeof open> {
  const connectionTimeoutMillis = Math.max(MIN_LOGIN_TIMEOUT_MS, Number(settings.connectionTimeoutMillis) || 0)
  return open(driver, { ...settings, max: STORE_POOL_SIZE, connectionTimeoutMillis })
}

/** Protects the application's pool from ORMs that mishandle a failed BEGIN or ROLLBACK. */
function protectFromBorrowers(pool: Pool): void {
  pool.on('connect', (client) => {
    closeIfBoundaryTimesOut(client)
    client.on('end', () => freePlace(pool, client))
  })
}

/** Drizzle 0.x never releases a connection whose BEGIN has failed, so one outage would fill the pool for good. */
function freePlace(pool: Pool, endedClient: Client): void {
  // Private API of pg: pool._clients (written) and pool._pulseQueue. Calling `release` would make the borrower's own call
  // throw, and after `_remove`, that call would emit a second `remove` event.
  if (!pool._clients?.includes(endedClient)) return
  pool._clients = pool._clients.filter((client) => client !== endedClient)
  pool._pulseQueue()
}
