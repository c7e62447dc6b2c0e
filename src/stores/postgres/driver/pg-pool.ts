// The parts of pg's Pool that are called, and how a connection is taken from it.
import type { Row } from './adapter.js'

/** A statement as pg takes it. With a name, each connection parses it once. */
export type Query = { text: string; values: unknown[]; name?: string }

/** A connection of pg. Typed by the methods that are called. */
export interface PgConnection {
  query(query: string | Query): Promise<{ rows: Row[] } | { rows: Row[] }[]>
  on(event: 'error' | 'end' | 'notification', listener: (...args: never[]) => void): unknown
}

/** A Pool of pg, or a wrapper with the same methods. */
export interface PgPool {
  connect(): Promise<PgConnection & { release(destroy?: boolean): void }>
  query(text: string, values?: unknown[]): Promise<{ rows: Row[] }>
}

/** A single connection, outside the pool. */
export interface PgClient extends PgConnection {
  connect(): Promise<unknown>
  end(): Promise<unknown>
  readonly connection?: { readonly stream?: { destroy?(): unknown } }
}

/** Members of pg's Pool that a wrapper may lack. */
export interface PgPoolExtras {
  readonly options?: { readonly max?: number }
  readonly Client?: new (options: unknown) => PgClient
  on?(event: 'error', listener: () => void): unknown
  listenerCount?(event: 'error'): number
}

/** Connections that have an error listener already. All stores on a pool share this set. */
const withErrorListener = new WeakSet<object>()

export type PooledConnection = Awaited<ReturnType<PgPool['connect']>>
type ConnectCallback = (error: unknown, connection: PooledConnection | undefined) => void

/**
 * Takes a connection from the pool, by callback where the pool supports it. A server that shuts down can send its error
 * right after the handshake. A promise would resolve too late to attach a listener for that error.
 */
export function connected(pool: PgPool): Promise<PooledConnection> {
  return new Promise((resolve, reject) => {
    const take = (connection: PooledConnection) => {
      if (!withErrorListener.has(connection)) {
        withErrorListener.add(connection)
        connection.on('error', () => {}) // the running query rejects as well
      }
      resolve(connection)
    }
    const connect = pool.connect as (callback: ConnectCallback) => Promise<PooledConnection> | undefined
    connect
      .call(pool, (error, connection) => (connection === undefined ? reject(error) : take(connection)))
      ?.then(take, reject)
  })
}
