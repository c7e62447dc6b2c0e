// Creates and prunes the fence's table, on a driver's connection or through an ORM.
import { type FencePruneOptions, PRUNE_BATCH_SIZE, parsePruneOptions } from '../../../fence/prune.js'
import { isOldTokenSql } from '../../shared/sql/fence.js'
import { detectOrm } from '../../shared/sql/orms.js'
import { quoteIdentifier, type SqliteTransactionDatabase } from '../driver/application-transaction.js'
import { prepareReader } from '../driver/client.js'
import { runThroughOrm, type SqlSteps } from '../driver/orm.js'

/** 2440587.5 is the Julian day on which 1970 began. */
const READ_NOW_MS = "SELECT CAST(round((julianday('now') - 2440587.5) * 86400000) AS TEXT) AS ms"

/** Returns a promise only if `db` is an asynchronous ORM. */
export function runSqlSteps<Result>(db: unknown, steps: SqlSteps<Result>): Result | Promise<Result> {
  if (detectOrm(db)) return runThroughOrm(db, steps)
  const connection = db as SqliteTransactionDatabase
  let step = steps.next()
  while (!step.done) {
    const [sql, ...values] = step.value
    // better-sqlite3 cannot read from a statement that returns no rows.
    if (sql.startsWith('CREATE')) {
      connection.exec(sql)
      step = steps.next([])
    } else {
      step = steps.next(prepareReader(connection, sql).all(...values))
    }
  }
  return step.value
}

function* exists(table: string): SqlSteps<boolean> {
  const rows = yield [
    "SELECT name AS found FROM main.sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE",
    table,
  ]
  return rows.length > 0
}

export function* installFenceTable(table: string, schema: string): SqlSteps<void> {
  if (!(yield* exists(table))) yield [schema]
}

/** Returns the number of deleted resources. A read finds each batch, so that the write lock is held only to delete. */
export function* pruneFence(table: string, options: FencePruneOptions): SqlSteps<number> {
  const { olderThanUs, prefix } = parsePruneOptions(options)
  if (!(yield* exists(table))) return 0
  const name = quoteIdentifier('table', table)
  const [[nowMs] = []] = yield [READ_NOW_MS]
  const cutoffUs = String(Number(nowMs) * 1_000 - olderThanUs)
  const isOld = isOldTokenSql('CAST(? AS INTEGER)')
  // The bytes FF FF sort after every character, in UTF-8 and in UTF-16.
  const findSql = `SELECT resource FROM ${name} WHERE resource >= ? AND resource < (? || x'ffff') AND ${isOld}
ORDER BY resource LIMIT ${PRUNE_BATCH_SIZE + 1}`
  const deleteSql = `DELETE FROM ${name} WHERE resource IN (SELECT value FROM json_each(?)) AND ${isOld} RETURNING resource`
  let deleted = 0
  let from: string | undefined = prefix
  while (from !== undefined) {
    const found: string[] = (yield [findSql, from, prefix, cutoffUs]).map(([resource]) => String(resource))
    if (found.length === 0) break
    const rows = yield [deleteSql, JSON.stringify(found.slice(0, PRUNE_BATCH_SIZE)), cutoffUs]
    deleted += rows.length
    from = found[PRUNE_BATCH_SIZE]
  }
  return deleted
}
