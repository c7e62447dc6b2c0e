// Deletes the rows of keys that have been unused for a long time. Tokens come from the server's clock. If a key's row
// is deleted and the clock is then set back, the key's next token could be lower than its previous one. To prevent
// that, the meta table keeps the biggest deleted token, and the tokens of every new row start above it.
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
 * Reads the key at which the next background pass continues. All processes share this position. It is stored in a dummy
 * row of the waiters table, in the column `holder`, which avoids a migration and further privileges. The dummy row has
 * the empty key, which no lease can have.
 *
 * The joins `ON FALSE` add no data. They make the query fail if one of those tables was dropped. A process thus notices
 * the loss in its first pass, even if it rarely uses that table.
 */
function loadPositionSql(names: Names, version: number): string {
  const others = version === VERSION ? [names.ended, names.holders, names.waiterLimits] : [names.ended]
  const joins = others.map((table) => `LEFT JOIN ${table} ON FALSE`).join(' ')
  return `SELECT w.holder FROM ${names.meta} LEFT JOIN ${names.waiters} w ON w.lease_key = '' ${joins} WHERE ${IS_NEW_CALL}`
}

const savePositionSql = ({ waiters }: Names): string =>
  `INSERT INTO ${waiters} (lease_key, place, claim, holder, since_us, poll_ms, fresh_us) VALUES ('', 0, '', ?, 0, 0, 0)
  ON DUPLICATE KEY UPDATE holder = VALUES(holder)`
