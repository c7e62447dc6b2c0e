// Tells the supported client libraries apart, pg and postgres.js, and gives each the same interface: `Driver`. Their
// types are not imported, so that an application installs only the client that it uses.
import { hasMethods } from '../../../core/checks.js'
import type { Clock } from '../../../core/clock.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { pgDriver } from './pg.js'
import type { PgPool } from './pg-pool.js'
import { type PostgresJs, postgresJsDriver } from './postgres-js.js'

/** A Pool of pg (node-postgres) 8, or the `sql` of postgres.js 3. Typed by the methods that are called. */
export type PostgresClient = PgPool | PostgresJs

/** An SQL text with `$1`, `$2`, … and its parameters. */
export interface Statement {
  readonly text: string
  readonly values: readonly (string | number | boolean | null)[]
}

export type Row = Readonly<Record<string, unknown>>

/** The values of a row, in the order of its columns. */
export type Cells = readonly unknown[]

/**
 * Reads a row by position. The application may have configured its client to rename columns, or to replace null
 * (`transform` of postgres.js), and that applies to the store's statements too.
 */
export const cellsOf = (row: object): Cells => Object.values(row).map((cell: unknown) => cell ?? null)

export interface RunOptions {
  /** Names the statement in error messages: "an acquire". */
  readonly label: string
  /** The promise rejects after this time at the latest. */
  readonly timeoutMs: number
  /**
   * Wraps the statement in a transaction that is READ COMMITTED and READ WRITE, whatever the session's defaults are.
   */
  readonly isolated: boolean
  /** Uses a named prepared statement, which the server parses once for each connection. */
  readonly prepared?: boolean
}

/** What the store needs of a client library. Rejects with StoreError. */
export interface Driver {
  /** The pool's maximum number of connections. */
  readonly connections: number
  run(statement: Statement, options: RunOptions): Promise<readonly Cells[]>
  /** Runs several statements without parameters, as one transaction. */
  script(text: string, options: Pick<RunOptions, 'label' | 'timeoutMs'>): Promise<void>
  /** Sends LISTEN, on one connection for all stores of this client. Resolves when the server has confirmed it. */
  listen(channel: string, events: ListenEvents): Promise<Subscription>
}

export interface ListenEvents {
  onMessage(payload: string): void
  /** The connection was lost, and notifications with it. `reconnected`: the client has already subscribed again. */
  onLost(reconnected: boolean): void
}

export interface Subscription {
  /** `halfOpen`: the connection no longer receives anything, so other subscriptions on it must move to a new one. */
  close(halfOpen?: boolean): void
}

const EXPECTED = 'must be a Pool of pg (new Pool(...)), or the sql of postgres.js (postgres(...))'

export function driverOf(client: unknown, clock: Clock, option?: string): Driver {
  checkClient(client, option)
  return typeof client === 'function' ? postgresJsDriver(client, clock) : pgDriver(client, clock)
}

/** Throws InvalidArgumentError, which names `option`, for anything that is not a supported client. */
export function checkClient(client: unknown, option = 'client'): asserts client is PostgresClient {
  if (typeof client === 'function' && hasMethods(client, 'unsafe', 'begin', 'listen')) return
  if (typeof client === 'object' && client !== null && hasMethods(client, 'connect', 'query')) {
    if (hasMethods(client, 'escapeLiteral') || 'connectionParameters' in client) {
      throw new InvalidArgumentError(
        option,
        client,
        `${EXPECTED}, not a single Client: leases would become part of any transaction that the application opens on it`,
      )
    }
    return
  }
  throw new InvalidArgumentError(option, client, option === 'client' ? EXPECTED : `${EXPECTED}; or false`)
}
