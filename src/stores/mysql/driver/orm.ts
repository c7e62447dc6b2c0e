// Gives an ORM the `query` of a mysql2 connection, so that fences and records have one code path.
import { ormOfTransaction, outsideOrmTransaction } from '../../shared/sql/orm-checks.js'
import type { Orm } from '../../shared/sql/orms.js'
import type { MysqlStatement, Values } from './client.js'
import { errnoOf, NO_SUCH_SAVEPOINT } from './failure.js'

/** The answer to a statement without rows has only `affectedRows`. */
export interface OrmConnection {
  query(statement: string | MysqlStatement, values?: Values): Promise<[unknown]>
}

/**
 * MySQL cannot prepare a SAVEPOINT. Prisma prepares every statement, so the savepoint check in `joinOrm` fails with
 * this error. The error is ignored, since Prisma itself refuses a transaction that has ended.
 */
const CANNOT_PREPARE = 1295

/**
 * Concurrent calls in one transaction share one savepoint check. Otherwise one call would release another's savepoint.
 */
const probes = new WeakMap<object, Promise<void>>()

export const connectionThrough = (orm: Orm, object: unknown): OrmConnection => ({
  async query(statement, given) {
    const { sql, values = [] } = typeof statement === 'string' ? { sql: statement, values: given } : statement
    const returnsRows = /^SELECT (?!\w+ INTO @)/.test(sql)
    return [await orm.send(object, { engine: 'mysql', text: sql, values, returnsRows })]
  },
})

/**
 * Returns a connection for the transaction of an ORM, and undefined for anything else. Rejects with InvalidArgumentError
 * unless the server has the transaction open: an ORM does not notice that a deadlock or DDL has ended it.
 */
export async function joinOrm(tx: unknown): Promise<OrmConnection | undefined> {
  const orm = ormOfTransaction(tx)
  if (orm === undefined) return undefined
  const connection = connectionThrough(orm, tx)
  // ORMs hide the server's status, so a savepoint serves as the test. Outside a transaction, the savepoint is gone
  // after its own statement, and the RELEASE fails.
  const probe = async (): Promise<void> => {
    await connection.query('SAVEPOINT holdfast_check')
    await connection.query('RELEASE SAVEPOINT holdfast_check')
  }
  const probing = probes.get(tx as object) ?? probe().finally(() => probes.delete(tx as object))
  probes.set(tx as object, probing)
  try {
    await probing
  } catch (error) {
    if (errnoOf(error) === NO_SUCH_SAVEPOINT) throw outsideOrmTransaction(orm, tx)
    if (errnoOf(error) !== CANNOT_PREPARE) throw error
  }
  return connection
}
