// Helpers for fences and idempotency records that run in the application's own transaction.

import type { Clock } from '../../../core/clock.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { warn } from '../../../core/warnings.js'
import { tablesRepairedWarning } from '../../shared/sql/schema.js'
import { prepareReader, type SqliteDatabase } from './client.js'
import { isMissingTable } from './failure.js'
import { warnIfCanLoseWrites } from './version.js'

/** The application's connection, of any supported driver. */
export type SqliteTransactionDatabase = Omit<SqliteDatabase, 'close'>

/** Quotes an SQL identifier. */
export function quoteIdentifier(option: string, name: unknown): string {
  if (typeof name !== 'string' || name === '' || name.includes('\0') || /^sqlite_/i.test(name)) {
    throw new InvalidArgumentError(option, name, 'must be a valid SQLite name: not empty, not starting with sqlite_')
  }
  return `"${name.replaceAll('"', '""')}"`
}

/** Throws for a closed connection. On a closed libsql connection, reading `inTransaction` would crash the process. */
function inTransaction(db: SqliteTransactionDatabase): boolean {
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

/** Throws InvalidArgumentError outside a transaction. `what` names the operation in the error message. */
export function checkInTransaction(db: SqliteTransactionDatabase, what: string): void {
  if (!inTransaction(db)) {
    const expected = `must be inside a transaction, so that ${what} and your writes commit together (a synchronous driver ends its transaction at the first await)`
    throw new InvalidArgumentError('db', db, expected)
  }
  warnIfCanLoseWrites(db)
}

/**
 * Takes the write lock of an open transaction, or throws BUSY. If a prepared statement fails with BUSY instead, libsql
 * leaves it unfinished, and commits none of the application's later writes. `table` is quoted.
 */
export function takeWriteLock(db: SqliteTransactionDatabase, table: string): void {
  // Of the drivers, only libsql has `sync`. The others need not pay for the statement.
  if ('sync' in db) db.exec(`DELETE FROM ${table} WHERE 0`)
}

/** A table of Holdfast in the application's database. */
interface ApplicationTable {
  readonly name: string
  readonly create: string
  /** The consequence of dropping the table, for the warning. */
  readonly loss: string
  readonly clock: Clock
}

type WithTable = <Result>(db: SqliteTransactionDatabase, run: () => Result) => Result

/**
 * Returns a wrapper for operations on the table. When an operation (`run`) fails because the table is missing, the
 * wrapper creates the table and repeats the operation.
 */
export function createTableOnDemand({ name, create, loss, clock }: ApplicationTable): WithTable {
  /**
   * For each connection, SQLite's `schema_version` at a time when the table existed. The table can disappear in two
   * ways. If it is dropped, the version rises, and the user is warned of lost data. If the transaction that created the
   * table is rolled back, the version falls, and no warning is needed.
   */
  const existedAt = new WeakMap<SqliteTransactionDatabase, number>()
  const schemaVersion = (db: SqliteTransactionDatabase) =>
    Number(prepareReader(db, 'PRAGMA schema_version').first()?.[0])
  return (db, run) => {
    try {
      const result = run()
      if (!existedAt.has(db)) existedAt.set(db, schemaVersion(db))
      return result
    } catch (error) {
      if (!isMissingTable(error)) throw error
      const wasDropped = schemaVersion(db) > (existedAt.get(db) ?? Number.POSITIVE_INFINITY)
      db.exec(create)
      existedAt.set(db, schemaVersion(db))
      if (wasDropped) warn(clock, tablesRepairedWarning({ name: 'the table', loss }, [name]))
      return run()
    }
  }
}
