// Structural types for the parts of pg (node-postgres) that Holdfast uses, and helpers that check out a connection.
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
  readonly waitingCount?: number
  readonly idleCount?: number
  readonly Client?: new (options: unknown) => PgClient
  on?(event: 'error', listener: () => void): unknown
  listenerCount?(event: 'error'): number
}

/** Whether the next `connect` gets a connection that is idle in the pool. True for a wrapper without `idleCount`. */
export function hasIdleConnection(pool: PgPool): boolean {
  // The pool hands out its idle connections in the next tick, so earlier calls of this tick count as waiting.
  const { idleCount, waitingCount = 0 } = pool as PgPool & PgPoolExtras
  return idleCount === undefined || idleCount > waitingCount
}

type ErrorEmitter = Pick<PgConnection, 'on'> & { off?(event: 'error', listener: () => void): unknown }

const connectionsWithListener = new WeakSet<object>()
const ignoreError = (): void => {}

/** A connection emits `error` when it closes, which would end the process. The error also rejects the running query. */
export function ignoreErrorEvents(connection: ErrorEmitter): void {
  if (connectionsWithListener.has(connection)) return
  connectionsWithListener.add(connection)
  // A tracer or a fenced transaction can wrap a connection in a new Proxy each time, which the set does not recognize.
  connection.off?.('error', ignoreError)
  connection.on('error', ignoreError)
}

export type PooledConnection = Awaited<ReturnType<PgPool['connect']>>
type ConnectCallback = (error: unknown, connection: PooledConnection | undefined) => void

/**
 * A server that is shutting down can send an error right after the handshake. Without a listener, that error would
 * crash the process. The promise of `pool.connect()` resolves too late to attach the listener, so the callback form is
 * used if the pool supports it.
 */
export function checkOutConnection(pool: PgPool): Promise<PooledConnection> {
  return new Promise((resolve, reject) => {
    const onConnected = (connection: PooledConnection) => {
      ignoreErrorEvents(connection)
      resolve(connection)
    }

    const connect = pool.connect as (callback: ConnectCallback) => Promise<PooledConnection> | undefined
    connect
      .call(pool, (error, connection) => (connection === undefined ? reject(error) : onConnected(connection)))
      ?.then(onConnected, reject)
  })
}
