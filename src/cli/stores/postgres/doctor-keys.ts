// `doctor` for Postgres tables without a primary key. A restore cannot add a key if a row was inserted twice while
// it was loading the table. The finding includes SQL that removes the duplicates.
import { quoteLiteral, type StoreNames } from '../../../stores/postgres/driver/names.js'
import { primaryKeysByTable } from '../../../stores/postgres/leases/schema.js'
import { type Finding, finding, problem } from '../../doctor/finding.js'

const keepFirstSql = (table: string, key: string, order: string): string =>
  `delete from ${table} where ctid in (select ctid from (select ctid, row_number() over (partition by ${key} order by ${order}) as n from ${table}) ranked where n > 1);`

/** An entry of the cache's write-behind journal ends with `,TIME]` or `,TIME,[OWNER]]`. This extracts TIME. */
const ENTRY_TIME_SQL = String.raw`substring(entry from ',(\d+)(?:,\[[^][]*\])?\]$')::numeric`

/** For each table, its primary key and the SQL that makes this key unique. */
function buildRepairs(names: StoreNames): Map<string, [key: string, sql: string]> {
  const tableName = (suffix: string): string => `${names.schema}."holdfast_${suffix}"`
  const [journal, inbox, log] = [tableName('journal'), tableName('changes'), tableName('changes_log')]

  const keepOrderByTable = {
    [names.waiters]: 'fresh_us desc',
    [names.meta]: 'pruned_token desc, version desc',
    [names.ended]: 'until_us desc',
  }
  const primaryKeys: [string, string][] = [
    ...primaryKeysByTable(names),
    [tableName('fence'), 'resource'],
    [tableName('record'), 'key'],
  ]
  const repairs = new Map<string, [string, string]>()
  for (const [table, key] of primaryKeys)
    repairs.set(table, [key, keepFirstSql(table, key, keepOrderByTable[table] ?? 'token desc')])

  // Every entry of the journal is an unsaved value. All are kept, and get new ids in the order in which they were
  // written.
  const sequence = `pg_get_serial_sequence(${quoteLiteral(journal)}, 'id')`
  repairs.set(journal, [
    'namespace, id',
    `select setval(${sequence}, max(id)) from ${journal}; with old as (delete from ${journal} returning *) insert into ${journal} (namespace, name, entry) select namespace, name, entry from old order by ${ENTRY_TIME_SQL}, id;`,
  ])

  // Caches clear themselves when their position is missing from the log.
  repairs.set(inbox, ['id', `delete from ${inbox}; delete from ${log};`])
  repairs.set(log, ['number', `delete from ${log};`])
  return repairs
}

export function primaryKeyFindings(names: StoreNames, keylessTables: readonly string[]): Finding[] {
  if (keylessTables.length === 0) return []
  const steps = [...buildRepairs(names)]
    .filter(([table]) => keylessTables.includes(table))
    .map(([table, [key, sql]]) => `${sql} alter table ${table} add primary key (${key});`)
  const sql = `begin; lock table ${keylessTables.join(', ')}; ${steps.join(' ')} commit;`
  const advice = `a restore is running, or it failed to add the primary keys. If no restore is running, add them with this SQL, which keeps each key's highest token. As the tables' owner, run: ${sql}`
  return [finding('primary keys', `missing: ${keylessTables.join(', ')}`, ['G1', 'G2'], problem(advice))]
}
