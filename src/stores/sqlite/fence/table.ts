// Creates and prunes the fence's table. Each operation is a generator that yields `[sql, ...values]` and receives the
// rows, so that the same code runs on a synchronous driver and through an asynchronous ORM.
import { type FencePruneOptions, PRUNE_BATCH_SIZE, parsePruneOptions } from '../../../fence/prune.js'
import { isOldTokenSql } from '../../shared/sql/fence.js'
import { quoteIdentifier } from '../driver/application-transaction.js'
import type { SqlSteps } from '../driver/steps.js'

/** 2440587.5 is the Julian day on which 1970 began. */
const NOW_MS_SQL = "SELECT CAST(round((julianday('now') - 2440587.5) * 86400000) AS TEXT) AS ms"

function* tableExists(table: string): SqlSteps<boolean> {
  const rows = yield [
    "SELECT name AS found FROM main.sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE",
    table,
  ]
  return rows.length > 0
}

export function* installFenceTable(table: string, createSql: string): SqlSteps<void> {
  if (!(yield* tableExists(table))) yield [createSql]
}

/**
 * Deletes the resources whose token, a timestamp in µs, is old, and returns their number. A read finds each batch, so
 * that the write lock is held only to delete.
 */
export function* pruneFence(table: string, options: FencePruneOptions): SqlSteps<number> {
  const { olderThanUs, prefix } = parsePruneOptions(options)
  if (!(yield* tableExists(table))) return 0

  const quotedTable = quoteIdentifier('table', table)
  const [[nowMs] = []] = yield [NOW_MS_SQL]
  const cutoffUs = String(Number(nowMs) * 1_000 - olderThanUs)

  const isOldSql = isOldTokenSql('CAST(? AS INTEGER)')
  // Takes (batchStart, prefix, cutoffUs), and returns one extra row, which starts the next batch. The upper bound
  // covers every resource with the prefix, because the bytes FF FF sort after every character, in UTF-8 and in UTF-16.
  const findSql = `SELECT resource FROM ${quotedTable} WHERE resource >= ? AND resource < (? || x'ffff') AND ${isOldSql}
ORDER BY resource LIMIT ${PRUNE_BATCH_SIZE + 1}`
  const deleteSql = `DELETE FROM ${quotedTable} WHERE resource IN (SELECT value FROM json_each(?)) AND ${isOldSql} RETURNING resource`

  let deletedCount = 0
  let batchStart: string | undefined = prefix
  while (batchStart !== undefined) {
    const resources: string[] = (yield [findSql, batchStart, prefix, cutoffUs]).map(([resource]) => String(resource))
    if (resources.length === 0) break
    const deletedRows = yield [deleteSql, JSON.stringify(resources.slice(0, PRUNE_BATCH_SIZE)), cutoffUs]
    deletedCount += deletedRows.length
    batchStart = resources[PRUNE_BATCH_SIZE]
  }
  return deletedCount
}
