// Helpers for fences and `onceInTransaction`. Their writes must commit together with the application's, so they run in
// the application's transaction.

import type { Clock } from '../../../core/clock.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { warn } from '../../../core/warnings.js'
import { tablesRepairedWarning } from '../../shared/sql/schema.js'
import { inWriteTransaction, prepareReader, type SqliteDatabase } from './client.js'
import { isMissingTable } from './failure.js'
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
 * application's later writes. So this takes the write lock beforehand, or throws BUSY, with a no-op DELETE in `exec`.
 */
export function takeWriteLock(db: SqliteTransactionDatabase, quotedTable: string): void {
  if (isLibsql(db)) db.exec(`DELETE FROM ${quotedTable} WHERE 0`)
}

/** Like `takeWriteLock`, for a write that may also run outside a transaction. */
export function withWriteLock<Result>(db: SqliteTransactionDatabase, quotedTable: string, write: () => Result): Result {
  if (isLibsql(db) && !isInTransaction(db)) return inWriteTransaction(db, write)
  takeWriteLock(db, quotedTable)
  return write()
}

interface ApplicationTable {
  readonly name: string
  readonly createSql: string
  /** The consequence of dropping the table, for the warning. */
  readonly loss: string
  readonly clock: Clock
}

type WithTable = <Result>(db: SqliteTransactionDatabase, run: () => Result) => Result

export function createTableOnDemand({ name, createSql, loss, clock }: ApplicationTable): WithTable {
  /**
   * For each connection, SQLite's `schema_version` at a time when the table existed. The table can disappear in two
   * ways. If it is dropped, the version rises, and the user is warned of lost data. If the transaction that created the
   * table is rolled back, the version falls, and no warning is needed.
   */
  const versionWithTable = new WeakMap<SqliteTransactionDatabase, number>()
  const readSchemaVersion = (db: SqliteTransactionDatabase) =>
    Number(prepareReader(db, 'PRAGMA schema_version').first()?.[0])

  return (db, run) => {
    try {
      const result = run()
      if (!versionWithTable.has(db)) versionWithTable.set(db, readSchemaVersion(db))
      return result
    } catch (error) {
      if (!isMissingTable(error)) throw error

      const currentVersion = readSchemaVersion(db)
      const knownVersion = versionWithTable.get(db)
      const wasDropped = knownVersion !== undefined && currentVersion > knownVersion
      db.exec(createSql)
      versionWithTable.set(db, readSchemaVersion(db))
      if (wasDropped) warn(clock, tablesRepairedWarning({ name: 'the table', loss }, [name]))
      return run()
    }
  }
}
