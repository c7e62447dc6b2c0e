// The store's time is the machine's clock plus an offset in the file. When the clock jumps back, the store raises the
// offset to compensate. It notices the jump only when it uses a key whose last write (`at_ms`) lies in the future.
//
// For example, key A is written at 10:00, the clock jumps to 9:00, and key B is leased until 9:01. Using A then raises
// the offset by an hour, which would expire B while its holder still works. So the raise also extends B by an hour.
//
// A raise only catches up with the last write of its key, so one jump can cause a raise for each key used before it.
// If the clock goes back twice before the store notices, a lease can expire early. A fence still protects the writes.
import { extendSharedHolders, SHARED_CLAIM } from '../leases/shared-holders.js'
import { HAS_RECORDS_TABLE } from '../leases/sql.js'
import type { RowValues, SqliteValue } from './client.js'

const RAISE_OFFSET_SQL = 'UPDATE holdfast_file SET offset_ms = offset_ms + ?'

/** Takes (nowMs, nowMs). Matches unexpired leases, except rows from the future, which were written before the jump. */
const NEEDS_EXTENSION_SQL = 'at_ms <= ? AND expires_ms > ?'

/** Takes (raiseMs, nowMs, nowMs). */
const EXTEND_LEASES_SQL = `UPDATE holdfast_lease SET expires_ms = expires_ms + ? WHERE ${NEEDS_EXTENSION_SQL}`

/** Takes (nowMs, nowMs). A key with several holders keeps their expiry times in `meta`, as JSON. */
const LOAD_SHARED_HOLDERS_SQL = `SELECT key, meta FROM holdfast_lease WHERE claim = '${SHARED_CLAIM}' AND ${NEEDS_EXTENSION_SQL}`

const SAVE_SHARED_HOLDERS_SQL = 'UPDATE holdfast_lease SET meta = ? WHERE key = ?'

/** Takes (raiseMs, raiseMs, nowMs, soon). Extends idempotency records that are running (state 1) or expire soon. */
const EXTEND_RECORDS_SQL = `UPDATE holdfast_record SET term_ms = term_ms + iif(state = 1, ?, 0), keep_ms = keep_ms + ?
  WHERE keep_ms > ? AND (state = 1 OR keep_ms < ?)`

/**
 * A result expires soon if it has less than this many times the raise left. The others lose at most 1 % of their time.
 * Rewriting all results after each small correction of the clock would hold the write lock for too long.
 */
const EXPIRES_SOON_FACTOR = 100

interface Transaction {
  read(sql: string, ...values: SqliteValue[]): RowValues[]
  write(sql: string, ...values: SqliteValue[]): number
}

/** Moves the file's time forward from `nowMs` by `raiseMs`. */
export function raiseClockOffset(tx: Transaction, nowMs: number, raiseMs: number): void {
  tx.write(RAISE_OFFSET_SQL, raiseMs)

  tx.write(EXTEND_LEASES_SQL, raiseMs, nowMs, nowMs)
  for (const [key, meta] of tx.read(LOAD_SHARED_HOLDERS_SQL, nowMs, nowMs))
    tx.write(SAVE_SHARED_HOLDERS_SQL, extendSharedHolders(meta as string, raiseMs), key as string)

  if (tx.read(HAS_RECORDS_TABLE).length > 0)
    tx.write(EXTEND_RECORDS_SQL, raiseMs, raiseMs, nowMs, nowMs + EXPIRES_SOON_FACTOR * raiseMs)
}
