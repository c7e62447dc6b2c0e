// `doctor` for Postgres tables without a primary key. A restore cannot add a key if a row was inserted twice, which
// Holdfast 0.3 did while the restore was loading the table.
import { quoteLiteral, type StoreNames } from '../../../stores/postgres/driver/names.js'
import { primaryKeysByTable } from '../../../stores/postgres/leases/schema.js'
import { type Finding, finding, problem } from '../../doctor/finding.js'

/** Keeps one row for each key: the first in this order. */
const keepFirstSql = (table: string, key: string, order: string): string =>
  `delete from ${table} where ctid in (select ctid from (select ctid, row_number() over (partition by ${key} order by ${order}) as n from ${table}) ranked where n > 1);`

/** The time in an entry of the journal. Only the entry's owner can follow it. */
const ENTRY_TIME = String.raw`substring(entry from ',(\d+)(?:,\[[^][]*\])?\]$')::numeric`

/** For each table, its primary key and the SQL that makes this key unique. */
function fixesOf(names: StoreNames): Map<string, [key: string, sql: string]> {
  const named = (suffix: string): string => `${names.schema}."holdfast_${suffix}"`
  const [journal, inbox, log] = [named('journal'), named('changes'), named('changes_log')]
  const orders = {
    [names.waiters]: 'fresh_us desc',
    [names.meta]: 'pruned_token desc, version desc',
    [names.ended]: 'until_us desc',
  }
  const keyed: [string, string][] = [
    ...primaryKeysByTable(names),
    [named('fence'), 'resource'],
    [named('record'), 'key'],
  ]
  const fixes = new Map<string, [string, string]>()
  for (const [table, key] of keyed) fixes.set(table, [key, keepFirstSql(table, key, orders[table] ?? 'token desc')])
  // Every entry of the journal is an unsaved value. All are kept, and get new ids in the order in which they were written.
  const sequence = `pg_get_serial_sequence(${quoteLiteral(journal)}, 'id')`
  fixes.set(journal, [
    'namespace, id',
    `select setval(${sequence}, max(id)) from ${journal}; with old as (delete from ${journal} returning *) insert into ${journal} (namespace, name, entry) select namespace, name, entry from old order by ${ENTRY_TIME}, id;`,
  ])
  // Caches clear themselves when their position is missing from the log.
  fixes.set(inbox, ['id', `delete from ${inbox}; delete from ${log};`])
  fixes.set(log, ['number', `delete from ${log};`])
  return fixes
}

/** Returns an empty list if all tables have their primary key. */
export function primaryKeyFindings(names: StoreNames, keyless: readonly string[]): Finding[] {
  if (keyless.length === 0) return []
  const steps = [...fixesOf(names)]
    .filter(([table]) => keyless.includes(table))
    .map(([table, [key, sql]]) => `${sql} alter table ${table} add primary key (${key});`)
  const sql = `begin; lock table ${keyless.join(', ')}; ${steps.join(' ')} commit;`
  const advice = `a restore is running, or it failed to add the primary keys. If no restore is running, add them with this SQL, which keeps each key's highest token. As the tables' owner, run: ${sql}`
  return [finding('primary keys', `missing: ${keyless.join(', ')}`, ['G1', 'G2'], problem(advice))]
}
