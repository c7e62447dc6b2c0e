// Runs statements in a transaction that the application has opened. Errors of the client library are not wrapped, so
// that the application can recognize them and decide whether to retry.
import { InvalidArgumentError } from '../../../core/errors.js'
import type { Executor, Statement } from '../../shared/sql/driver.js'
import { ormOfTransaction, outsideOrmTransaction } from '../../shared/sql/orm-checks.js'
import { ormOf } from '../../shared/sql/orms.js'
import { cellsOf } from './adapter.js'
import { codeOf } from './failure.js'
import { isQuery, viaPrimary } from './proxies.js'

/** The application's transaction: a client of pg after `begin`, the `tx` of postgres.js, or a wrapper of either. */
export type PostgresTransaction =
  | { query(text: string, values: unknown[]): PromiseLike<{ rows: unknown[] }> }
  | { unsafe(text: string, values: never[]): PromiseLike<readonly unknown[]> }

export function outsideTransaction(tx: unknown): InvalidArgumentError {
  const orm = ormOf(tx)
  if (orm !== undefined) return outsideOrmTransaction(orm, tx)
  return new InvalidArgumentError(
    'tx',
    tx,
    "must be an open transaction, so that the check and your writes are one step: a client of pg after begin (not the pool), the tx of postgres.js's sql.begin, or the transaction of an ORM",
  )
}

/** Returns an executor for `tx`. Rejects with InvalidArgumentError unless it is an open transaction. */
export async function join(tx: unknown): Promise<Executor> {
  ormOfTransaction(tx)
  const executor = executorOf(tx)
  if (isKnownToBeOpen(tx)) return executor
  // LOCK TABLE serves as a test, because the server refuses it outside a transaction. The lock on `pg_am` is harmless:
  // every role may read that catalog, and it hardly ever changes.
  await executor.query('lock table pg_catalog.pg_am in access share mode').catch((error: unknown) => {
    throw codeOf(error) === '25P01' ? outsideTransaction(tx) : error
  })
  return executor
}

/** Like `join`, without the check that a transaction is open. */
export const executorOf = (tx: unknown): Executor => ({
  async query(text, values = []) {
    const rows = await send(tx, viaPrimary({ text, values }), isQuery(text))
    if (Array.isArray(rows)) return { rows: Array.from(rows, cellsOf) }
    if (isQuery(text)) throw unsupported(tx)
    return { rows: [] }
  },
})

async function send(tx: unknown, { text, values }: Statement, returnsRows: boolean): Promise<unknown> {
  const orm = ormOf(tx)
  if (orm !== undefined) return orm.send(tx, { engine: 'postgres', text, values, returnsRows })
  const client = Object(tx) as PostgresTransaction
  if ('query' in client && typeof client.query === 'function') return (await client.query(text, [...values])).rows
  if ('unsafe' in client && typeof client.unsafe === 'function') return client.unsafe(text, values as never[])
  throw unsupported(tx)
}

const unsupported = (tx: unknown): InvalidArgumentError =>
  new InvalidArgumentError(
    'tx',
    tx,
    "must be a client of pg inside a transaction, the tx of postgres.js's sql.begin, or the transaction of a supported ORM; with other libraries use the fence's statement",
  )

/**
 * Asks the client whether a transaction is open, to save a round trip. pg before 8.21 and most wrappers cannot tell.
 */
function isKnownToBeOpen(tx: unknown): boolean {
  if (typeof tx === 'function') return 'savepoint' in tx && 'unsafe' in tx
  const { getTransactionStatus } = Object(tx) as { getTransactionStatus?: () => string | null }
  return typeof getTransactionStatus === 'function' && getTransactionStatus.call(tx) === 'T'
}
