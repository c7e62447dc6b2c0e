// Warns of a followed table whose child tables (`inherits`) are not followed. A query of the table returns their rows,
// but they inherit neither its triggers nor its place in the publication. Declared partitions do get the row trigger.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { CacheTables } from '../driver/cache-tables.js'
import { type FollowedTable, fromOwnTriggersSql, tableOidSql, tableTreeOidsSql } from './sql.js'

const NAMES_MAX = 5

export class ChildTableChecker {
  readonly #own: CacheTables
  /** The unfollowed children that the last check has found. Each gets one warning. */
  #known = new Set<string | undefined>()

  constructor(own: CacheTables) {
    this.#own = own
  }

  /** Call this after the triggers are installed, because an extension may copy a table's trigger to its children. */
  async warnOfUnfollowed(tables: readonly FollowedTable[]): Promise<void> {
    if (tables.length === 0) return
    const own = this.#own
    const selects = tables.map(
      (table, i) => `select '${i}' as place, child.oid::regclass::text as name from pg_class child
      where child.oid in (${tableTreeOidsSql(tableOidSql(table))}) and child.oid not in (select id from followed)
        and not exists (select ${fromOwnTriggersSql(table, own.globalName)} and tgrelid = child.oid)`,
    )
    const followed = `with followed(id) as (select unnest(array[${tables.map(tableOidSql).join(', ')}])::oid)`
    const rows = await own.catalog(`${followed} ${selects.join(' union all ')} order by name`)
    for (const [i, { recordedName }] of tables.entries()) {
      const children = rows.flatMap(([place, name]) => (Number(place) === i && !this.#known.has(name) ? [name] : []))
      if (children.length === 0) continue
      const more = children.length > NAMES_MAX ? ` and ${children.length - NAMES_MAX} more` : ''
      warn(systemClock, {
        code: 'HOLDFAST_CHILD_TABLES_UNFOLLOWED',
        key: recordedName,
        summary: `changes in child tables of ${recordedName} do not reach the cache: ${children.slice(0, NAMES_MAX).join(', ')}${more}`,
        nextStep: 'Follow each child table too, with the handler of its parent',
      })
    }
    this.#known = new Set(rows.map(([, name]) => name))
  }
}
