// Deletes the rows of unused keys. The file remembers the highest deleted token, and a key without a row starts above
// it. So tokens keep rising (G2), even if the machine's clock is set back.
import type { CallOptions } from '../../../protocol/contract.js'
import { isForgettable } from '../../../protocol/protocol.js'
import type { Pass, Prunable } from '../../shared/pruning.js'
import type { Connection } from '../driver/connection.js'
import type { WriteQueue } from '../driver/write-queue.js'
import * as sql from './sql.js'

const KEYS_PER_PASS = 512

/** The pruning of keys last used more than `olderThanMs` ago. */
export const pruningOf = (writes: WriteQueue, olderThanMs: number, call?: CallOptions): Prunable<string> => ({
  start: '',
  rowsPerPass: KEYS_PER_PASS,
  pass: (limit, after) => {
    const run = (connection: Connection): Pass<string> => {
      if (after !== undefined) return prunePass(connection, limit, after, olderThanMs)
      connection.ensureTable(POSITION_TABLE)
      const pass = prunePass(connection, limit, String(connection.read(LOAD_POSITION)[0]?.[0] ?? ''), olderThanMs)
      connection.write(SAVE_POSITION, pass.last ?? '')
      return pass
    }
    return writes.write({ run }, call)
  },
})

/** Background passes of all processes share one position. */
const POSITION_TABLE =
  'CREATE TABLE IF NOT EXISTS holdfast_pruning (id INTEGER PRIMARY KEY, after TEXT NOT NULL) STRICT'
const LOAD_POSITION = 'SELECT after FROM holdfast_pruning'
const SAVE_POSITION = 'REPLACE INTO holdfast_pruning VALUES (1, ?)'

/**
 * Runs in a write transaction. Keeps rows whose token is ahead of the clock, which would raise the tokens of all keys.
 */
function prunePass(connection: Connection, limit: number, after: string, olderThanMs: number): Pass<string> {
  const nowMs = connection.nowMs()
  const old = connection
    .read(sql.PRUNE_CANDIDATES, after, limit, nowMs - olderThanMs)
    .map((row) => ({ key: row[sql.KEY_CELL] as string, state: sql.decode(row).state }))
    .filter(({ state }) => isForgettable(state, nowMs) && state.token < (nowMs + 1) * 1_000)
  if (old.length > 0) {
    connection.write(sql.RAISE_PRUNED_TOKEN, Math.max(...old.map(({ state }) => state.token)))
    connection.write(sql.FORGET, JSON.stringify(old.map(({ key }) => key)))
  }
  const last = connection.read(sql.PRUNE_CURSOR, after, limit)[0]?.[0]
  return { forgotten: old.length, last: typeof last === 'string' ? last : undefined }
}
