// The PL/pgSQL that creates the tables and triggers of a change log. cache/follow/sql-log.ts describes the tables.
import type { CacheTables } from '../driver/cache-tables.js'
import type { Objects } from '../driver/catalog.js'
import { literal, NOW } from '../driver/names.js'

export interface FollowedTable {
  readonly quoted: string
  /** `schema.table`, as the records have it. */
  readonly recordedName: string
  readonly isPartitioned: boolean
}

export const changeLogObjects = (inbox: string, log: string, triggerFunction: string): Objects => ({
  tables: [inbox, log],
  functions: [triggerFunction],
  requiredRow: { table: log, where: 'number = 0' },
})

/** The trigger function has the rights of its owner, so that the roles that write need none on the inbox. */
export function changeTablesSql(own: CacheTables): string {
  const record = `begin
  insert into ${own.name()} (record) values (case tg_op
    when 'INSERT' then json_build_array(tg_argv[0], new)
    when 'UPDATE' then json_build_array(tg_argv[0], old, new)
    when 'DELETE' then json_build_array(tg_argv[0], old)
    else json_build_array(tg_argv[0], null) end);
  return null;
end`
  return `-- Changes were lost with the inbox. Followers clear their caches when their position is missing from the log.
if to_regclass(${literal(own.name('_log'))}) is not null then delete from ${own.name('_log')}; end if;
create table if not exists ${own.name()} (
  id bigint generated always as identity primary key,
  at_us bigint not null default ${NOW},
  record text not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);
create table if not exists ${own.name('_log')} (number bigint primary key, at_us bigint not null, records text not null);
create or replace function ${own.name('_record')}() returns trigger language plpgsql
  security definer set search_path = pg_catalog, pg_temp as ${literal(record)};
revoke all on function ${own.name('_record')}() from public;`
}

export const firstBatchSql = (log: string): string => `if not exists (select from ${log} where number = 0) then
  insert into ${log} values (0, ${NOW}, '[]') on conflict do nothing;
end if;`

/** The table's name is an argument of the triggers, so that its partitions report the same name. */
export function addTriggers(own: CacheTables, table: FollowedTable): string {
  const name = literal(table.recordedName)
  const trigger = (suffix: string, events: string, each: string) => `if not exists (select from pg_trigger
  where tgrelid = ${literal(table.quoted)}::regclass and tgname = '${own.globalName}${suffix}'
  and tgargs = convert_to(${name}, getdatabaseencoding()) || decode('00', 'hex')) then
  drop trigger if exists ${own.globalName}${suffix} on ${table.quoted};
  create trigger ${own.globalName}${suffix} after ${events} on ${table.quoted}
    for each ${each} execute function ${own.name('_record')}(${name});
  ${recordGap(own, table)}
end if;`
  return `${trigger('', 'insert or update or delete', 'row')}\n${trigger('_truncate', 'truncate', 'statement')}`
}

/** Tells the followers that changes of the table may have gone unrecorded. */
export const recordGap = (own: CacheTables, { recordedName }: FollowedTable): string =>
  `insert into ${own.name()} (record) values (${literal(JSON.stringify([recordedName, null]))});`
