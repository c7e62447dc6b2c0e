// Opens the transactions of `fence.transaction` on the application's pool. The server ends such a transaction after 30 s
// without a statement, since a frozen holder would keep its locks and block the next holder.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { refuseOrmAsOpener } from '../../shared/sql/orm-checks.js'
import { errnoOf, NO_SUCH_SAVEPOINT } from './failure.js'

/** A connection of a pool of `mysql2/promise`. Typed by the methods that are called. */
export interface MysqlFencePoolConnection {
  query(sql: string, values?: (string | number | null | Uint8Array)[]): Promise<[unknown, ...unknown[]]>
  release(): void
  destroy(): void
}

/** A pool of `mysql2/promise`. Typed by the method that is called. */
export interface MysqlFencePool<Connection extends MysqlFencePoolConnection = MysqlFencePoolConnection> {
  getConnection(): Promise<Connection>
}

const IDLE_SECONDS_MAX = 30

/**
 * Runs `use` on a connection that the server closes when it is idle. Rolls back if `use` rejects. Autocommit is turned
 * off because a deadlock ends the transaction. With autocommit, an application that catches the deadlock error would
 * commit its later statements without the fence.
 */
export async function withIdleLimit<Connection extends MysqlFencePoolConnection, T>(
  pool: MysqlFencePool<Connection>,
  use: (connection: Connection) => Promise<T>,
): Promise<T> {
  const connection = await connectionOf(pool)
  try {
    // In MySQL the result of LEAST is a decimal here, which the setting refuses.
    await connection.query(
      `SET @holdfast_wait_timeout = @@SESSION.wait_timeout, @holdfast_autocommit = @@SESSION.autocommit,
      SESSION autocommit = 0, SESSION wait_timeout = CAST(LEAST(@@SESSION.wait_timeout, ${IDLE_SECONDS_MAX}) AS UNSIGNED)`,
    )
    return await use(connection)
  } catch (error) {
    await connection.query('ROLLBACK').catch(() => connection.destroy())
    throw error
  } finally {
    await connection.query('SET SESSION wait_timeout = @holdfast_wait_timeout, autocommit = @holdfast_autocommit').then(
      () => connection.release(),
      () => connection.destroy(),
    )
  }
}

/** Runs `use` in a new transaction, and commits if it resolves. */
export async function inTransaction<T>(connection: MysqlFencePoolConnection, use: () => Promise<T>): Promise<T> {
  await connection.query('START TRANSACTION')
  // If this transaction ends early, the next statement opens another. The savepoint is then gone, which reveals the
  // early end.
  await connection.query('SAVEPOINT holdfast_fence')
  const result = await use()
  await connection.query('RELEASE SAVEPOINT holdfast_fence').catch((cause) => {
    if (errnoOf(cause) !== NO_SUCH_SAVEPOINT) throw cause
    throw new StoreError(
      'the transaction had ended before its function returned, after an error or by a statement that commits',
      { outcome: 'unknown', cause },
    )
  })
  await connection.query('COMMIT')
  return result
}

function connectionOf<Connection extends MysqlFencePoolConnection>(
  pool: MysqlFencePool<Connection>,
): Promise<Connection> {
  refuseOrmAsOpener('pool', pool)
  // A pool with callbacks has the method `promise`. Such a pool is refused, because calling its `getConnection` without
  // a callback would crash the process.
  const taken: unknown =
    typeof pool?.getConnection === 'function' && !('promise' in pool) ? pool.getConnection() : undefined
  if (taken instanceof Promise) return taken
  throw new InvalidArgumentError('pool', pool, "must be a pool of mysql2/promise: createPool of 'mysql2/promise'")
}
