// The table and statements of the journal, which holds the unsaved values of a write-behind cache.
//
// An entry is the JSON array `[key, value, addedAtMs, [owner]]`. The owner names the cache that wrote the entry, and is
// encoded in hex. The owner has no column of its own, because adding a column to an existing table needs a lock, and
// rights that the application's role may lack. Holdfast 0.2 reads and writes only `[key, value]`. Every owner treats
// such an entry as its own.
import { linesOf } from '../driver/cache-tables.js'
import { literal } from '../driver/names.js'

const NOW_MS = '(extract(epoch from clock_timestamp()) * 1000)::bigint'

/** Matches the name `wanted`. The index is on the hash of the name, because an index entry has a size limit. */
const IS_WANTED = 'hashtextextended(name, 0) = hashtextextended(wanted, 0) and name = wanted'

/**
 * An SQL expression for the suffix that all entries of one owner have. The other functions of this file take that
 * expression as their parameter `owner`.
 */
export function ownerSql(given: string | undefined, prefix: string): string {
  const name = given === undefined ? `${literal(`${prefix}@`)} || coalesce(current_schema(), '')` : literal(given)
  return `(select ',["' || encode(convert_to(${name}, 'UTF8'), 'hex') || '"]]')`
}

const belongsTo = (owner: string): string => `(right(entry, length(${owner})) = ${owner} or right(entry, 2) <> ']]')`

export const tableSql = (table: string): string => `create table ${table} (
  namespace text collate "C" not null,
  id bigint generated always as identity,
  name text collate "C" not null,
  entry text not null,
  primary key (namespace, id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);
create index on ${table} (hashtextextended(name, 0), id);`

/**
 * Entries are saved in the order of their ids. The lock makes appends commit in that same order. Without the lock,
 * entry 1 could commit after entry 2 has been saved, and the older value would then overwrite the newer value.
 */
export const appendSql = (table: string, owner: string, lockKey: string): string =>
  `insert into ${table} (namespace, name, entry) select $1, name, left(entry, -1) || ',' || (select ${NOW_MS}) || ${owner}
  from pg_advisory_xact_lock(${lockKey}),
    unnest(${linesOf('$2')}, ${linesOf('$3')}) with ordinality as added (name, entry, place) order by place`

export const newestSql = (table: string, owner: string): string =>
  `select name, entry from unnest(${linesOf('$1')}) wanted,
  lateral (select name, entry from ${table} where ${IS_WANTED} and ${belongsTo(owner)} order by id desc limit 1) newest`

/**
 * The statement returns up to two rows. Each row describes one entry in three columns: a label, the entry's age in ms,
 * and the entry's owner. The row labelled `own` describes the oldest entry of `owner`. The row labelled `foreign`
 * describes the oldest entry of the whole namespace, and appears only if another owner wrote that entry.
 */
export function backlogSql(table: string, owner: string): string {
  const oldest = (condition: string): string =>
    `select entry from ${table} where namespace = $1 and ${condition} order by id limit 1`
  return `select kind, coalesce(${NOW_MS} - found[1]::bigint, 0), convert_from(decode(found[2], 'hex'), 'UTF8')
  from (
    select 'own' as kind, entry from (${oldest(belongsTo(owner))}) own
    union all select 'foreign', entry from (${oldest('true')}) other where not ${belongsTo(owner)}
  ) entries, regexp_match(right(entry, 2000), ',([0-9]+),[[]"([0-9a-f]*)"]]$') found`
}

/**
 * Deletes and returns the owner's oldest entries. The planner's statistics are often wrong for a table that serves as a
 * queue, so the statement leaves the planner little choice. It deletes rows by `ctid` instead of by a join. It also
 * hides the limit in a subquery. If the planner saw the limit and believed the table to be smaller than that, it would
 * read and sort the whole journal.
 */
export function takeSql(table: string, owner: string, limit: number, coalesce: boolean): string {
  const ofSameNames = `(select distinct name as wanted from oldest) names, ${entriesOfWanted(table, owner)}`
  return `with oldest as (
    select ctid as address, name from ${table}
    where namespace = $1 and name <> all(${linesOf('$2')}) and ${belongsTo(owner)} order by id limit (select ${limit})
  ), taken as (
    delete from ${table} where ctid = any(array(select address from ${coalesce ? ofSameNames : 'oldest'})) returning *
  )
  select name, entry, (select count(*) from oldest)
  from ${coalesce ? '(select distinct on (name) * from taken order by name, id desc) newest' : 'taken'} order by id`
}

export const dropSql = (table: string, owner: string): string =>
  `delete from ${table}
  where ctid = any(array(select address from unnest(${linesOf('$1')}) wanted, ${entriesOfWanted(table, owner)}))`

const entriesOfWanted = (table: string, owner: string): string =>
  `lateral (select ctid as address from ${table} where ${IS_WANTED} and ${belongsTo(owner)} offset 0) entries`
