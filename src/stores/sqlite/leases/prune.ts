// Deletes the rows of unused keys. The file remembers the highest deleted token, and a key without a row starts above
// it. So tokens keep rising (G2), even if the machine's clock is set back.
import type { CallOptions } from '../../../protocol/contract.js'
import { isForgettable } from '../../../protocol/protocol.js'
import type { Pass, PruningOptions } from '../../shared/pruning.js'
import type { Connection } from '../driver/connection.js'
import type { WriteQueue } from '../driver/write-queue.js'
import * as sql from './sql.js'

const KEYS_PER_PASS = 512

/** The pruning of keys last used more than `olderThanMs` ago. */
export const pruningOf = (writes: WriteQueue, olderThanMs: number, call?: CallOptions): PruningOptions<string> => ({
  start: '',
  keysPerPass: KEYS_PER_PASS,
  pass: (after) => writes.write({ run: (connection) => prunePass(connection, after, olderThanMs) }, call),
})

/**
 * Runs in a write transaction. Keeps rows whose token is ahead of the clock, which would raise the tokens of all keys.
 */
function prunePass(connection: Connection, after: string, olderThanMs: number): Pass<string> {
  const nowMs = connection.nowMs()
  const old = connection
    .read(sql.PRUNE_CANDIDATES, after, KEYS_PER_PASS, nowMs - olderThanMs)
    .map((row) => ({ key: row[sql.KEY_CELL] as string, state: sql.decode(row).state }))
    .filter(({ state }) => isForgettable(state, nowMs) && state.token < (nowMs + 1) * 1_000)
  if (old.length > 0) {
    connection.write(sql.RAISE_PRUNED_TOKEN, Math.max(...old.map(({ state }) => state.token)))
    connection.write(sql.FORGET, JSON.stringify(old.map(({ key }) => key)))
  }
  const last = connection.read(sql.PRUNE_CURSOR, after, KEYS_PER_PASS)[0]?.[0]
  return { forgotten: old.length, last: typeof last === 'string' ? last : undefined }
}
