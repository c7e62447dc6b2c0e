// Raises the file's clock offset after the machine's clock has been set back.
//
// The step is noticed only when a key from before it is used. Leases and records that were written meanwhile have the
// earlier time, so the raise would expire them while their holders still work (guarantee G1). Their expiry therefore
// moves too. Moving only the noticed key's times is no alternative: a process of Holdfast 1.6 on the same file would
// raise the offset later, and take held keys.
//
// A raise only catches up with the last write of its key, so one step can cause a raise for each key used before it.
// If the clock goes back twice before the store notices, a lease can expire early. A fence still protects the writes.
import { extendSharedHolders, SHARED_CLAIM } from '../leases/shared-holders.js'
import { HAS_RECORDS_TABLE } from '../leases/sql.js'
import type { RowValues, SqliteValue } from './client.js'

/** (ms) */
const RAISE_OFFSET = 'UPDATE holdfast_file SET offset_ms = offset_ms + ?'

/** (now, now): an unexpired lease that may have been written since the step. A row from the future is from before it. */
const MAY_BE_NEW = 'at_ms <= ? AND expires_ms > ?'

/** (ms, now, now) */
const EXTEND_LEASES = `UPDATE holdfast_lease SET expires_ms = expires_ms + ? WHERE ${MAY_BE_NEW}`

/** (now, now) */
const LOAD_SHARED = `SELECT key, meta FROM holdfast_lease WHERE claim = '${SHARED_CLAIM}' AND ${MAY_BE_NEW}`

/** (meta, key) */
const SAVE_SHARED = 'UPDATE holdfast_lease SET meta = ? WHERE key = ?'

/** (ms, ms, now, soon): extends the running records (state 1), and the others that expire soon. */
const EXTEND_RECORDS = `UPDATE holdfast_record SET term_ms = term_ms + iif(state = 1, ?, 0), keep_ms = keep_ms + ?
  WHERE keep_ms > ? AND (state = 1 OR keep_ms < ?)`

/**
 * A result expires soon if it has less than this many times the raise left. The others lose at most 1 % of their time.
 * Rewriting all results after each small correction of the clock would hold the write lock for too long.
 */
const SOON_FACTOR = 100

interface Transaction {
  read(text: string, ...values: SqliteValue[]): RowValues[]
  write(text: string, ...values: SqliteValue[]): number
}

/** Moves the file's time forward from `nowMs` by `byMs`. */
export function raiseClockOffset(file: Transaction, nowMs: number, byMs: number): void {
  file.write(RAISE_OFFSET, byMs)
  file.write(EXTEND_LEASES, byMs, nowMs, nowMs)
  for (const [key, meta] of file.read(LOAD_SHARED, nowMs, nowMs))
    file.write(SAVE_SHARED, extendSharedHolders(meta as string, byMs), key as string)
  if (file.read(HAS_RECORDS_TABLE).length > 0) file.write(EXTEND_RECORDS, byMs, byMs, nowMs, nowMs + SOON_FACTOR * byMs)
}
