// Declares the types of mysql2 that Holdfast uses, validates a pool, and converts mysql2's results. The types are not
// imported from mysql2, so that applications with other databases need not install it.
import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import type { QueryResult } from '../../shared/sql/driver.js'
import { checkPoolIsNotOrm } from '../../shared/sql/orm-checks.js'

export type Values = (string | number | null | Uint8Array)[]

/** A statement for mysql2. Its options take precedence over those of the pool. */
export interface MysqlStatement {
  sql: string
  values?: Values
  rowsAsArray?: boolean
  nestTables?: boolean
  typeCast?: boolean
}

/** The callback of a statement. */
export type Answered = (error: unknown, answer: unknown) => void

/** A connection of the pool. Declares only the methods that Holdfast calls. */
export interface MysqlConnection {
  query(statement: MysqlStatement, answered: Answered): unknown
  execute(statement: MysqlStatement, answered: Answered): unknown
  execute(sql: string, values: Values, answered: Answered): unknown
  release(): void
  destroy(): void
}

/**
 * A pool of `mysql2/promise`, version 3. Such a pool wraps a pool with a callback API, and the store uses that inner
 * pool. For a short statement, the promise wrapper would double the work in the client.
 */
export interface MysqlPool {
  readonly pool: {
    getConnection(answered: (error: unknown, connection: unknown) => void): void
    on?(event: 'connection', opened: (connection: object) => void): unknown
  }
  /** Every pool of mysql2 has this method. The store does not call it. */
  getConnection?(): unknown
}

/** A pool of mysql2's callback API, such as Drizzle's `db.$client` or the pool of Kysely's dialect. */
export interface MysqlCallbackPool<Promised = MysqlPool> {
  promise(): Promised
}

/** Returns the promise API of one of mysql2's callback objects, and any other value unchanged. */
export const toPromiseApi = <Promised>(client: Promised | MysqlCallbackPool<Promised>): Promised =>
  hasMethods(Object(client), 'promise') ? (client as MysqlCallbackPool<Promised>).promise() : (client as Promised)

const EXPECTED = "must be a pool of mysql2: createPool of 'mysql2/promise' or of 'mysql2'"

/** Throws InvalidArgumentError for anything that is not a promise pool of mysql2. */
export function checkPool(pool: unknown): asserts pool is MysqlPool {
  checkPoolIsNotOrm('pool', pool, 'mysql')
  if (typeof pool !== 'object' || pool === null) throw new InvalidArgumentError('pool', pool, EXPECTED)
  const refuse = (why: string): never => {
    throw new InvalidArgumentError('pool', pool, `${EXPECTED}; ${why}`)
  }
  if (hasMethods(pool, 'of', 'add')) refuse('this is a PoolCluster: pass a single pool that connects to the primary')
  if (hasMethods(pool, 'idleConnections', 'activeConnections'))
    refuse('this is a pool of the mariadb package: use mysql2')
  // Private API of mysql2: pool.pool, to check that the inner pool exists.
  const { pool: within } = pool as { pool?: unknown }
  if (typeof within === 'object' && within !== null && hasMethods(within, 'getConnection')) return
  if (hasMethods(pool, 'query') && !hasMethods(pool, 'getConnection')) {
    refuse('this is a single connection, on which leases would join your transactions')
  }
  refuse('this object does not wrap a mysql2 pool')
}

/** Numbers the connections of all pools in the order in which they were opened. */
let opened = 0
const numbers = new WeakMap<object, number>()
const numberedPools = new WeakSet<object>()

/** Starts to number the pool's new connections. */
export function trackNewConnections({ pool }: MysqlPool): void {
  if (numberedPools.has(pool)) return
  numberedPools.add(pool)
  // Private API of mysql2: pool.pool, whose event passes the connections that the store uses.
  pool.on?.('connection', (connection) => numbers.set(connection, ++opened))
}

/** Returns a function that tells whether a connection was opened after this call. */
export function createIsNewConnection(): (connection: object) => boolean {
  const before = opened
  return (connection) => (numbers.get(connection) ?? 0) > before
}

/** Takes a connection from the pool. */
export function checkOutConnection(
  { pool }: MysqlPool,
  taken: (error: unknown, connection: MysqlConnection) => void,
): void {
  // Private API of mysql2: pool.pool, because its callbacks cost less than the promises of the wrapper.
  pool.getConnection(taken as (error: unknown, connection: unknown) => void)
}

type RowOptions = Readonly<Omit<MysqlStatement, 'sql' | 'values'>>

/**
 * Statement options that override the pool's options, so that each row is a flat object with mysql2's default types.
 */
export const PLAIN_ROW_OPTIONS: RowOptions = {
  rowsAsArray: false,
  nestTables: false,
  // Only a function overrides a pool's function. The public type says `boolean`, because applications' wrappers of a
  // connection are typed with it.
  typeCast: ((_field: unknown, next: () => unknown) => next()) as unknown as boolean,
}

const WITHOUT_FUNCTION: RowOptions = { ...PLAIN_ROW_OPTIONS, typeCast: true }

/**
 * Returns options with the effect of `PLAIN_ROWS`. For a `typeCast` function, mysql2 wraps each column of each result,
 * so a connection that is known to have no such function gets none.
 */
export function plainRowOptionsFor(connection: MysqlConnection): RowOptions {
  const { config } = connection as { config?: { typeCast?: unknown } }
  return typeof config?.typeCast === 'boolean' ? WITHOUT_FUNCTION : PLAIN_ROW_OPTIONS
}

/**
 * Returns the values of a row, in the order of its columns. If the pool has the option `nestTables`, mysql2 groups the
 * values in one object per table. Those objects are flattened.
 */
export const toRowValues = (row: object): unknown[] =>
  Object.values(row).flatMap((cell: unknown) =>
    typeof cell === 'object' && cell !== null && !(cell instanceof Uint8Array) ? Object.values(cell) : [cell],
  )

/** The text of a column that the client returns as text or as bytes. */
export function toText(value: unknown): string {
  if (typeof value === 'string') return value
  return value instanceof Uint8Array ? decoder.decode(value) : String(value ?? '')
}

const decoder = new TextDecoder('utf-8', { ignoreBOM: true })

/** Returns the text as a parameter that does not depend on the connection's character set. */
export const toBytes = (text: string): Uint8Array => Buffer.from(text, 'utf8')

export type Row = Readonly<Record<string, unknown>>

/** The answer to a statement. `sets` has all result sets. `rows` has the first set, with each row as an array. */
export interface MysqlResult extends QueryResult {
  readonly resultSets: readonly (readonly Row[])[]
  /** The number of affected rows. */
  readonly affectedRows: number
  readonly insertId: number
}

/** The answer of mysql2 to a statement without rows. */
export interface ResultHeader {
  readonly affectedRows: number
  readonly insertId: number | string
  readonly serverStatus?: number
}

const NONE: readonly never[] = []

export function toMysqlResult(answer: unknown): MysqlResult {
  if (!Array.isArray(answer)) {
    const { affectedRows, insertId } = answer as ResultHeader
    return { rows: NONE, resultSets: NONE, affectedRows: affectedRows, insertId: Number(insertId) }
  }
  // The answer to a CALL has an array for each result set, and ends with a header.
  const sets: Row[][] = Array.isArray(answer[0]) ? answer.slice(0, -1) : [answer]
  return { rows: sets[0]?.map(Object.values) ?? NONE, resultSets: sets, affectedRows: 0, insertId: 0 }
}

/** Flags of the server's status. */
export const STATUS_IN_TRANSACTION = 1
export const STATUS_AUTOCOMMIT = 2

/**
 * Returns the server's status flags. mysql2 reports them only in a `Header`, so an answer with rows gives undefined.
 */
export const serverStatusOf = (answer: unknown): number | undefined =>
  (answer as ResultHeader | undefined)?.serverStatus
