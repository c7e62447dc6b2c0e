// Helpers for fences and `onceInTransaction`. Their writes must commit together with the application's, so they run in
// the application's transaction.

import { InvalidArgumentError } from '../../../core/errors.js'
import { inWriteTransaction, type SqliteDatabase } from './client.js'
import { warnIfCanLoseWrites } from './version.js'

/** The application's connection, of any supported driver. */
export type SqliteTransactionDatabase = Omit<SqliteDatabase, 'close'>

export function quoteIdentifier(optionName: string, name: unknown): string {
  if (typeof name !== 'string' || name === '' || name.includes('\0') || /^sqlite_/i.test(name)) {
    throw new InvalidArgumentError(
      optionName,
      name,
      'must be a valid SQLite name: not empty, not starting with sqlite_',
    )
  }
  return `"${name.replaceAll('"', '""')}"`
}

/** Throws for a closed connection. On a closed libsql connection, reading `inTransaction` would crash the process. */
function isInTransaction(db: SqliteTransactionDatabase): boolean {
  if (db.open === false || db.isOpen === false) throw new InvalidArgumentError('db', db, 'must be an open connection')

  const driverFlag = db.inTransaction ?? db.isTransaction
  if (driverFlag !== undefined) return driverFlag

  try {
    db.exec('BEGIN') // older versions of node:sqlite have no flag, but BEGIN fails inside a transaction
  } catch {
    return true
  }
  db.exec('ROLLBACK')
  return false
}

export function checkInTransaction(db: SqliteTransactionDatabase, label: string): void {
  if (!isInTransaction(db)) {
    const expected = `must be inside a transaction, so that ${label} and your writes commit together (a synchronous driver ends its transaction at the first await)`
    throw new InvalidArgumentError('db', db, expected)
  }
  warnIfCanLoseWrites(db)
}

const isLibsql = (db: SqliteTransactionDatabase): boolean => 'sync' in db

/**
 * Works around libsql: if a prepared statement fails with BUSY, libsql leaves it unfinished, and commits none of the
 * application's later writes. So this takes the write lock beforehand, or throws BUSY. Inside a transaction, it does so
 * with a no-op DELETE in `exec`.
 */
export function withWriteLock<Result>(db: SqliteTransactionDatabase, quotedTable: string, write: () => Result): Result {
  if (!isLibsql(db)) return write()
  if (!isInTransaction(db)) return inWriteTransaction(db, write)
  db.exec(`DELETE FROM ${quotedTable} WHERE 0`)
  return write()
}
