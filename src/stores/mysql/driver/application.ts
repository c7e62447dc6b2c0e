// Runs Holdfast's statements in a transaction that the application has opened. Errors of mysql2 are thrown unchanged,
// because the application needs them to decide whether to retry its transaction.
import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import type { Executor } from '../../shared/sql/driver.js'
import { type Answer, answerOf, IN_TRANSACTION, type MysqlStatement, PLAIN_ROWS, statusOf } from './client.js'
import { joinOrm } from './orm.js'
import { withProxyValue } from './proxies.js'

/** A connection of `mysql2/promise` with an open transaction. Declares only the method that Holdfast calls. */
export interface MysqlTransaction {
  query(statement: MysqlStatement): Promise<[unknown, ...unknown[]]>
}

const EXPECTED =
  'must be a connection of mysql2/promise with an open transaction, or the transaction of an ORM, so that the check and your writes are one step'

/** Rejects with InvalidArgumentError unless `tx` has an open transaction. */
export async function join(tx: unknown): Promise<Executor<Answer>> {
  const connection = (await joinOrm(tx)) ?? (await joinConnection(tx as MysqlTransaction))
  return {
    async query(sql, values = []) {
      const [answer] = await connection.query({ ...PLAIN_ROWS, sql, values: withProxyValue({ text: sql, values }) })
      return answerOf(answer)
    },
  }
}

async function joinConnection(tx: MysqlTransaction): Promise<MysqlTransaction> {
  checkConnection(tx)
  checkInTransaction(tx, (await tx.query({ sql: 'DO 0' }))[0])
  return tx
}

/** Refuses a pool, and a connection of mysql2's callback API. The latter is recognised by its `promise` method. */
export function checkConnection(tx: unknown): void {
  const has = (method: string): boolean => typeof tx === 'object' && tx !== null && hasMethods(tx, method)
  if (!has('query') || has('getConnection') || has('promise')) throw new InvalidArgumentError('tx', tx, EXPECTED)
}

/** `header` is the answer to a statement that ran on `tx` and returned no rows. */
export function checkInTransaction(tx: unknown, header: unknown): void {
  if (((statusOf(header) ?? IN_TRANSACTION) & IN_TRANSACTION) === 0) throw new InvalidArgumentError('tx', tx, EXPECTED)
}
