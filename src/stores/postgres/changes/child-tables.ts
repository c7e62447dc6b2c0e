// With table inheritance (`inherits`), a query of the parent also returns the rows of its child tables. But the
// children inherit neither its triggers nor its membership in the publication, so `cache.follow` misses their changes.
// This file warns about children that are not followed themselves. Declared partitions do get the row trigger.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { CacheTables } from '../driver/cache-tables.js'
import { type FollowedTable, fromOwnTriggersSql, tableOidSql, tableTreeOidsSql } from './sql.js'

const LISTED_NAMES_MAX = 5

export class ChildTableChecker {
  readonly #db: CacheTables
  #reportedChildren = new Set<string | undefined>()

  constructor(db: CacheTables) {
    this.#db = db
  }

  /** Call this after the triggers are installed, because an extension may copy a table's trigger to its children. */
  async warnOfUnfollowed(tables: readonly FollowedTable[]): Promise<void> {
    if (tables.length === 0) return

    const db = this.#db
    const childQueries = tables.map(
      (table, i) => `select '${i}' as place, child.oid::regclass::text as name from pg_class child
      where child.oid in (${tableTreeOidsSql(tableOidSql(table))}) and child.oid not in (select id from followed)
        and not exists (select ${fromOwnTriggersSql(table, db.globalName)} and tgrelid = child.oid)`,
    )
    const followedCte = `with followed(id) as (select unnest(array[${tables.map(tableOidSql).join(', ')}])::oid)`
    const rows = await db.catalog(`${followedCte} ${childQueries.join(' union all ')} order by name`)

    for (const [i, { recordedName }] of tables.entries()) {
      const newChildren = rows.flatMap(([tableIndex, name]) =>
        Number(tableIndex) === i && !this.#reportedChildren.has(name) ? [name] : [],
      )
      if (newChildren.length === 0) continue

      const andMore = newChildren.length > LISTED_NAMES_MAX ? ` and ${newChildren.length - LISTED_NAMES_MAX} more` : ''
      warn(systemClock, {
        code: 'HOLDFAST_CHILD_TABLES_UNFOLLOWED',
        key: recordedName,
        summary: `changes in child tables of ${recordedName} do not reach the cache: ${newChildren.slice(0, LISTED_NAMES_MAX).join(', ')}${andMore}`,
        nextStep: 'Follow each child table too, with the handler of its parent',
      })
    }

    this.#reportedChildren = new Set(rows.map(([, name]) => name))
  }
}
