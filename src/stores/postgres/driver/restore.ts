// Detects that a backup is being restored. `pg_restore` and `psql` drop the objects, create the tables, load the rows,
// and add primary keys and triggers last. If Holdfast recreated an object or inserted a row meanwhile, the restore
// could fail.
import type { Executor } from '../../shared/sql/driver.js'
import type { RestoreActivity } from '../../shared/sql/restore.js'

/**
 * A condition that is always true and costs nothing to run. But the server refuses the statement if `key` is not the
 * table's primary key, because only then may a query select columns that it does not group by.
 */
export function requirePrimaryKeySql(table: string, key: string): string {
  // With these prefixes, the error for a missing column names the table.
  const columns = key.split(', ').map((column) => `${table}.${column}`)
  return `(true or exists (select ctid from ${table} group by ${columns.join(', ')}))`
}

/**
 * Looks for sessions of `pg_restore` and `psql`. A `psql` session can also be a person's, so it counts as a restore
 * only while it changes tables or sends the statements of a dump. Every role sees the names and locks of other
 * sessions, but a session is `hidden` if this role may not see its statements. `stamp` changes while they are working.
 */
const RESTORE_ACTIVITY_SQL = `with tools as (
  select application_name = 'pg_restore'
      or exists (select from pg_locks l where l.pid = a.pid and locktype = 'relation'
        and mode in ('ShareLock', 'ShareRowExclusiveLock', 'AccessExclusiveLock'))
      or (query ~ '^(DROP|CREATE|ALTER|COPY) [A-Z ]*\\S+[.]' and (state = 'active' or state_change > clock_timestamp() - interval '1s'))
      as is_restoring,
    exists (select from pg_locks l where l.pid = a.pid) as is_working,
    state is null as is_hidden
  from pg_stat_activity a
  where datname = current_database() and application_name in ('pg_restore', 'psql') and pid <> pg_backend_pid()
)
select coalesce(bool_or(is_restoring), false)::text as restoring, case when count(*) = 0 then '' else concat_ws(' ',
  (select count(*) from pg_depend), case when bool_or(is_working) then clock_timestamp() end) end as stamp,
  coalesce(bool_or(is_hidden), false)::text as hidden
from tools`

export async function readRestoreActivity(executor: Executor): Promise<RestoreActivity> {
  const [isRestoring, fingerprint, hasHiddenSession] = (await executor.query(RESTORE_ACTIVITY_SQL)).rows[0] ?? []
  return {
    isRestoring: isRestoring === 'true',
    hasHiddenSession: hasHiddenSession === 'true',
    fingerprint: String(fingerprint),
  }
}
