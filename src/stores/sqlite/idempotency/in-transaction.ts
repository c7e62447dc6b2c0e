// Idempotency records in the application's own SQLite transaction, so that a record is committed with its effect.

import { type Clock, systemClock } from '../../../core/clock.js'
import { checkOptions } from '../../../core/options.js'
import type { SyncTransactionRecords } from '../../../idempotency/contract.js'
import * as protocol from '../../../idempotency/protocol.js'
import { checkInTransaction, creatingTable, type SqliteTransactionDatabase } from '../driver/application.js'
import { prepareReader } from '../driver/client.js'
import { decodeRecord, encodeRecord, recordsSql } from './sql.js'

/** The options of `sqliteTransactionRecords`. */
export interface SqliteTransactionRecordsOptions {
  /** Where the records are kept. Default `holdfast_record`. */
  readonly table?: string
  /** The clock that decides how long results are kept. Default: the system clock. */
  readonly clock?: Clock
}

/** Records in an application's SQLite database. */
export interface SqliteTransactionRecords extends SyncTransactionRecords<SqliteTransactionDatabase> {
  /** The SQL that creates the table if it is missing. The first use runs it too. */
  readonly schema: string
  /** Deletes the records past their retention and returns their number. Works inside or outside a transaction. */
  prune(db: SqliteTransactionDatabase): number
}

/** `prune` deletes all old records at once, since the application chooses when to call it. */
const NO_LIMIT = -1

/**
 * Each recorded run deletes up to this many expired records, in the transaction that holds the write lock already.
 * A background pass would be unsafe on the application's connection, which may be closed or in another transaction.
 */
const PRUNED_PER_RUN = 100

/**
 * Keeps the records of `onceInTransaction` in the application's database, through the application's connection. A
 * repeat in another process waits for the first transaction like any write, and then gets the stored result.
 *
 * @example
 * ```ts
 * const records = sqliteTransactionRecords()
 * db.exec('BEGIN IMMEDIATE')
 * try {
 *   const options = { key: 'order-1', fingerprint: fingerprintOf({ amount: 100 }) }
 *   const receipt = onceInTransaction(db, records, options, () => {
 *     db.prepare("UPDATE reports SET body = 'paid' WHERE id = 'daily'").run()
 *     return { paid: 100 }
 *   })
 *   db.exec('COMMIT')
 * } catch (error) {
 *   db.exec('ROLLBACK')
 *   throw error
 * }
 * ```
 */
export function sqliteTransactionRecords(options: SqliteTransactionRecordsOptions = {}): SqliteTransactionRecords {
  checkOptions(options, ['table', 'clock'])
  const { table = 'holdfast_record', clock = systemClock } = options
  const sql = recordsSql(table)
  const loss = 'A repeated `onceInTransaction` runs its function again'
  const withTable = creatingTable({ name: table, create: sql.table, loss, clock })

  function deleteExpired(db: SqliteTransactionDatabase, limit: number): number {
    db.exec(sql.index)
    const rowids = prepareReader(db, sql.expired)
      .all(Math.floor(clock.wallMs()), limit)
      .map(([rowid]) => Number(rowid))
    return rowids.length === 0 ? 0 : Number(db.prepare(sql.forget).run(JSON.stringify(rowids)).changes)
  }

  function step<Answer>(
    db: SqliteTransactionDatabase,
    key: string,
    run: (record: protocol.RecordState | undefined, nowMs: number) => protocol.RecordStep<Answer>,
  ): Answer {
    checkInTransaction(db, 'the record')
    const before = decodeRecord(withTable(db, () => prepareReader(db, sql.load).first(key)))
    const { record, answer } = run(before, Math.floor(clock.wallMs()))
    if (record !== before && record !== undefined) db.prepare(sql.save).run(...encodeRecord(key, record))
    return answer
  }

  return {
    schema: sql.table,

    inSyncTransaction: {
      begin: (db, request) =>
        step(db, request.key, (record, nowMs) =>
          protocol.begin(record, request, nowMs, (previous) => Math.max(previous + 1, nowMs * 1_000)),
        ),
      finish(db, { key, claim }, end, retentionMs) {
        const outcome = step(db, key, (record, nowMs) => protocol.finish(record, claim, end, retentionMs, nowMs))
        deleteExpired(db, PRUNED_PER_RUN)
        return outcome
      },
    },

    prune: (db) => withTable(db, () => deleteExpired(db, NO_LIMIT)),
  }
}
