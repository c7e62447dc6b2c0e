// Wraps an ORM in an object with the `query` method of a mysql2 connection. Fences and idempotency records can then use
// the same code for ORMs and for mysql2.
import { ormOfTransaction, outsideOrmTransaction } from '../../shared/sql/orm-checks.js'
import type { Orm } from '../../shared/sql/orms.js'
import type { MysqlStatement, Values } from './client.js'
import { errnoOf, NO_SUCH_SAVEPOINT } from './failure.js'

/** An ORM that acts as a connection. If a statement returns no rows, the answer has only the field `affectedRows`. */
export interface OrmConnection {
  query(statement: string | MysqlStatement, values?: Values): Promise<[unknown]>
}

/**
 * MySQL cannot prepare a SAVEPOINT. Prisma prepares every statement, so the savepoint check in `joinOrm` fails with
 * this error. `joinOrm` ignores the error and relies on Prisma, which rejects a query if it knows that the transaction
 * has ended.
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
 * Wraps the transaction of an ORM as a connection. Returns undefined if `tx` is anything else.
 *
 * A deadlock or a DDL statement ends a transaction on the server, and the ORM does not notice. So this function asks
 * the server, and rejects with InvalidArgumentError if no transaction is open.
 */
export async function joinOrm(tx: unknown): Promise<OrmConnection | undefined> {
  const orm = ormOfTransaction(tx)
  if (orm === undefined) return undefined
  const connection = connectionThrough(orm, tx)
  // ORMs hide the status flag that says whether a transaction is open, so a savepoint serves as the test. Outside a
  // transaction, the server discards a new savepoint immediately, and the RELEASE fails.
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
