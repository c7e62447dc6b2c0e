// Helpers for fences and idempotency records that run inside a transaction of the application's own connection.
import { InvalidArgumentError } from '../../../core/errors.js'
import type { SqliteDatabase } from './client.js'

/** The application's connection, of any supported driver. */
export type SqliteTransactionDatabase = Omit<SqliteDatabase, 'close'>

/** Quotes an SQL identifier. */
export function identifier(option: string, name: unknown): string {
  if (typeof name !== 'string' || name === '' || name.includes('\0') || /^sqlite_/i.test(name)) {
    throw new InvalidArgumentError(
      option,
      name,
      'must be a name that SQLite accepts: not empty, not starting with sqlite_',
    )
  }
  return `"${name.replaceAll('"', '""')}"`
}

/** Checks first that the connection is open: libsql crashes the process if `inTransaction` of a closed one is read. */
export function inTransaction(db: SqliteTransactionDatabase): boolean {
  if (db.open === false || db.isOpen === false) throw new InvalidArgumentError('db', db, 'must be an open connection')
  const answer = db.inTransaction ?? db.isTransaction
  if (answer !== undefined) return answer
  try {
    db.exec('BEGIN') // older versions of node:sqlite have no flag, but BEGIN fails inside a transaction
  } catch {
    return true
  }
  db.exec('ROLLBACK')
  return false
}
