// Deletes the rows of keys that have not been used for long. The meta table keeps the biggest deleted token, and a key
// without a row starts above it. So tokens rise even if the server's clock was set back.
import type { CallOptions } from '../../../protocol/contract.js'
import type { Prunable } from '../../shared/pruning.js'
import { VERSION } from '../../shared/sql/schema-version.js'
import { MissingRowError } from '../driver/failure.js'
import type { Names } from '../driver/names.js'
import { IS_NEW_CALL } from '../driver/proxies.js'
import type { Procedures } from './procedures.js'

const START = Buffer.of()

/** Prunes keys that were last used more than `olderThanMs` ago. */
export const pruningOf = (procedures: Procedures, olderThanMs: number, call?: CallOptions): Prunable<Uint8Array> => ({
  start: START,
  rowsPerPass: 500,
  pass: (limit, after) =>
    procedures.withConnection({ label: 'a pruning', timeoutMs: call?.timeoutMs }, async ({ query }, version) => {
      const { names } = procedures
      const [stored] = (await query(loadPositionSql(names, version))).rows
      if (stored === undefined) throw new MissingRowError(names.meta)
      const from = after ?? (stored[0] as Uint8Array | null) ?? START
      const { text, values } = procedures.statement('prune', [from, limit, olderThanMs], version)
      const [[forgotten, last] = []] = (await query(text, values)).rows
      const next = last instanceof Uint8Array ? last : undefined
      if (after === undefined && (next ?? from).length > 0) await query(savePositionSql(names), [next ?? START])
      return { forgotten: Number(forgotten), last: next }
    }),
})

/**
 * Background passes of all processes share one position: the key at which the next pass continues. It is stored as the
 * `holder` of a waiter for the empty key, which no lease can have. So storing the position needs no migration and no
 * further rights.
 *
 * The statement names every table, so that the first pass of a process notices a dropped table, even one that is rarely
 * used.
 */
function loadPositionSql(names: Names, version: number): string {
  const others = version === VERSION ? [names.ended, names.holders, names.waiterLimits] : [names.ended]
  const joins = others.map((table) => `LEFT JOIN ${table} ON FALSE`).join(' ')
  return `SELECT w.holder FROM ${names.meta} LEFT JOIN ${names.waiters} w ON w.lease_key = '' ${joins} WHERE ${IS_NEW_CALL}`
}

const savePositionSql = ({ waiters }: Names): string =>
  `INSERT INTO ${waiters} (lease_key, place, claim, holder, since_us, poll_ms, fresh_us) VALUES ('', 0, '', ?, 0, 0, 0)
  ON DUPLICATE KEY UPDATE holder = VALUES(holder)`
