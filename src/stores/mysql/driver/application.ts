// Runs Holdfast's statements in a transaction that the application has opened. Errors of mysql2 are thrown unchanged,
// because the application needs them to decide whether to retry its transaction.
import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { withCacheBuster } from '../../shared/sql/cache-buster.js'
import type { Executor } from '../../shared/sql/driver.js'
import { ONE_TRANSACTION, ormOfTransaction, outsideOrmTransaction } from '../../shared/sql/orm-checks.js'
import {
  type Answer,
  answerOf,
  cellsOf,
  IN_TRANSACTION,
  type MysqlStatement,
  PLAIN_ROWS,
  statusOf,
  textOf,
} from './client.js'
import { errnoOf, NO_SUCH_SAVEPOINT } from './failure.js'
import { connectionThrough, type OrmConnection } from './orm.js'
import { IS_NEW_CALL, withProxyValue } from './proxies.js'

/** A connection of `mysql2/promise` with an open transaction. Declares only the method that Holdfast calls. */
export interface MysqlTransaction {
  query(statement: MysqlStatement): Promise<[unknown, ...unknown[]]>
}

const EXPECTED = `must be a connection of mysql2/promise with an open transaction, or the transaction of an ORM, so that the check and your writes commit together. ${ONE_TRANSACTION}`

/** MySQL cannot prepare a SAVEPOINT, and Prisma prepares every statement. */
const CANNOT_PREPARE = 1295

/**
 * Concurrent calls in one transaction share one savepoint check. Otherwise one call would release another's savepoint.
 */
const probes = new WeakMap<object, Promise<boolean>>()

/** Rejects with InvalidArgumentError unless the statements of `tx` share an open transaction. */
export async function join(tx: unknown): Promise<Executor<Answer>> {
  const connection = await joinConnection(tx, (sql) => ({ sql }))
  return {
    async query(sql, values = []) {
      const [answer] = await connection.query({ ...PLAIN_ROWS, sql, values: withProxyValue({ text: sql, values }) })
      return answerOf(answer)
    },
  }
}

/**
 * Like `join`, but returns `tx` as a connection. `statementOf` gives the form of a statement that the caller's own
 * type of connection declares.
 *
 * A deadlock or a DDL statement ends a transaction on the server, and an ORM does not notice. So this function asks the
 * server.
 */
export async function joinConnection(
  tx: unknown,
  statementOf: (sql: string) => string | MysqlStatement = String,
): Promise<OrmConnection> {
  const orm = ormOfTransaction(tx)
  const has = (method: string): boolean => typeof tx === 'object' && tx !== null && hasMethods(tx, method)
  // A pool has `getConnection`, and a connection of mysql2's callback API has `promise`.
  if (orm === undefined && (!has('query') || has('getConnection') || has('promise'))) {
    throw new InvalidArgumentError('tx', tx, EXPECTED)
  }
  const connection = orm === undefined ? (tx as OrmConnection) : connectionThrough(orm, tx)
  const send = async (sql: string) => (await connection.query(statementOf(sql)))[0]
  const probe = async (): Promise<boolean> => {
    // mysql2 itself reports the server's status. ORMs hide it, and a wrapper may open a transaction for each statement.
    const status = orm === undefined && has('beginTransaction') ? statusOf(await send('DO 0')) : undefined
    if (status !== undefined) return (status & IN_TRANSACTION) !== 0
    try {
      // A savepoint lasts only as long as its transaction.
      await send('SAVEPOINT holdfast_check')
      await send('RELEASE SAVEPOINT holdfast_check')
      return true
    } catch (error) {
      if (errnoOf(error) === CANNOT_PREPARE) return commitsNothing(connection)
      if (errnoOf(error) === NO_SUCH_SAVEPOINT) return false
      throw error
    }
  }
  const probing = probes.get(tx as object) ?? probe().finally(() => probes.delete(tx as object))
  probes.set(tx as object, probing)
  if (await probing) return connection
  throw orm === undefined ? new InvalidArgumentError('tx', tx, EXPECTED) : outsideOrmTransaction(orm, tx)
}

/**
 * Whether statements run on one connection, with no COMMIT between them. That suffices for Prisma, which itself rejects
 * a query after its transaction has ended.
 */
async function commitsNothing(connection: OrmConnection): Promise<boolean> {
  const lastCell = async (sql: string, values: string[] = []) =>
    ((await connection.query(sql, values))[0] as object[]).map((row) => textOf(cellsOf(row).at(-1)))[0]
  const id = Number(
    await lastCell(`SELECT CAST(CONNECTION_ID() AS CHAR) FROM DUAL WHERE ${IS_NEW_CALL}`, withCacheBuster([])),
  )
  const commits = () => lastCell(`SHOW SESSION STATUS WHERE Variable_name = 'Com_commit' AND CONNECTION_ID() = ${id}`)
  const before = await commits()
  return before !== undefined && before === (await commits())
}
