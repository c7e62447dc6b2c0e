// Deletes expired idempotency records, and skips records that a transaction has locked. The work is done in passes,
// each with a limited number of rows. A pass finds the expired records through an index on the expiry.
//
// A table created by an earlier version of Holdfast lacks that index. A pass then reads rows in key order, starting
// where the previous pass stopped. If the pass runs in the background (not for `records.prune()`), it also tries to add
// the index.
import type { Clock } from '../../../core/clock.js'
import type { Pass, Prunable } from '../../shared/pruning.js'
import type { Database } from '../../shared/sql/database.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { Answer } from '../driver/client.js'
import { classify, errnoOf } from '../driver/failure.js'
import { isMariaDB, type MysqlDriver } from '../driver/mysql2.js'
import type { RecordsSql } from './sql.js'

const NO_SUCH_INDEX = 1176
const START = Buffer.of()
/** How long an attempt to add the index waits for transactions on the table to end. */
const INDEX_WAIT_MS = 1_000

export interface RecordsTable {
  readonly driver: MysqlDriver
  readonly database: Database<Answer>
  readonly sql: RecordsSql
  readonly clock: Clock
  readonly migrate: boolean
}

export function pruningOf(table: RecordsTable, timeoutMs?: number): Prunable<Uint8Array> {
  const { database, sql, migrate } = table
  const executor = database.executor({ label: 'a pruning', timeoutMs })
  let position: Uint8Array = START
  return {
    start: START,
    rowsPerPass: 500,
    async pass(limit, after) {
      try {
        const { changed } = await executor.query(sql.deleteExpired(limit))
        return { forgotten: changed, last: changed < limit ? undefined : START }
      } catch (error) {
        if (errnoOf(error) !== NO_SUCH_INDEX) throw error
      }
      const pass = await passByKey(executor, sql, limit, after ?? position)
      position = pass.last ?? START
      if (after === undefined && migrate) await addIndex(table)
      return pass
    },
  }
}

/** Adds the index if the table lacks it. */
export async function ensureIndex(table: RecordsTable): Promise<void> {
  const probe = table.database.executor({ label: 'a check of the index' }).query(table.sql.useIndex)
  await probe.catch((error: unknown) => (errnoOf(error) === NO_SUCH_INDEX ? addIndex(table) : undefined))
}

async function passByKey(
  { query }: Executor<Answer>,
  sql: RecordsSql,
  limit: number,
  after: Uint8Array,
): Promise<Pass<Uint8Array>> {
  const { rows } = await query(sql.page(limit), [after])
  const expired = rows.flatMap(([key, isExpired]) => (Number(isExpired) === 1 ? [key as Uint8Array] : []))
  const forgotten = expired.length === 0 ? 0 : (await query(sql.deleteExpired(limit, expired))).changed
  return { forgotten, last: rows.length < limit ? undefined : (rows.at(-1)?.[0] as Uint8Array) }
}

/**
 * Adds the index while the table stays in use. Also adds the marker: an empty procedure that shows, if the table is
 * ever dropped, that the table once existed. Never rejects, since the table works without the index and the marker.
 *
 * While CREATE INDEX waits for the table's lock, other statements queue behind it. So the lock timeout is the shortest
 * that the server allows: 0 in MariaDB, and one second in MySQL.
 */
async function addIndex({ driver, database, sql, clock }: RecordsTable): Promise<void> {
  const endMonoMs = clock.monoMs() + INDEX_WAIT_MS
  for (let attempt = 1; clock.monoMs() < endMonoMs; attempt++) {
    try {
      const lockWaitSeconds = isMariaDB(await driver.version()) ? 0 : 1
      return await driver.define('the creation of an index', [sql.addIndex, sql.addMarker], lockWaitSeconds)
    } catch (error) {
      if (classify(error) !== 'conflict') return
      await database.pause(attempt + 4)
    }
  }
}
