// `postgresJournal`: the unsaved values of a write-behind cache, in a table of the database that they are saved to.
// Entries are deleted in the transaction that saves them, so each is saved once even if a process dies.

import type { Journal, JournalBackend, JournalEntry } from '../../../cache/write/journal.js'
import { checkBoolean, checkFunction, checkInteger } from '../../../core/checks.js'
import { systemClock } from '../../../core/clock.js'
import { checkOptions } from '../../../core/options.js'
import { Database } from '../../shared/sql/database.js'
import type { Schema } from '../../shared/sql/schema.js'
import { executorOf } from '../driver/application.js'
import { CacheTables, linesOf, textRows } from '../driver/cache-tables.js'
import { inspectTables, markerOf, migrateOnce } from '../driver/catalog.js'
import type { PostgresClient } from '../driver/client.js'
import { denyApiRolesSql } from '../driver/http-api.js'
import type { PostgresTransactionOf } from '../driver/transaction.js'

/** The options of `postgresJournal`. */
export interface PostgresJournalOptions<Key, Value, Transaction> {
  /** Writes values to their rows in the transaction `tx`. The entries are in order, and no key occurs twice. */
  readonly save: (tx: Transaction, entries: readonly (readonly [Key, Value])[]) => PromiseLike<unknown>
  /** The pause of each process after it has saved all entries. Default 1,000. */
  readonly everyMs?: number
  /** The most entries that one transaction saves. Default 500. */
  readonly maxEntries?: number
  /** Saves only the newest value of each key. Default false: `save` gets every value. */
  readonly coalesce?: boolean
  /** The schema of the journal. Default `public`. */
  readonly schema?: string
  /** The table of the journal, which namespaces can share. Default `holdfast_journal`. */
  readonly table?: string
}

/**
 * A journal in Postgres, for the option `writeBehind` of a cache namespace. It creates its table at its first use.
 *
 * @example
 * ```ts
 * import { postgresJournal } from 'holdfast/postgres'
 * import { Pool } from 'pg'
 * const writeBehind = postgresJournal(new Pool(), {
 *   async save(tx, entries: readonly (readonly [number, Date])[]) {
 *     for (const [id, at] of entries) await tx.query('update users set seen_at = $2 where id = $1', [id, at])
 *   },
 * })
 * ```
 */
export function postgresJournal<Key, Value, Client extends PostgresClient = PostgresClient>(
  client: Client,
  options: PostgresJournalOptions<Key, Value, PostgresTransactionOf<Client>>,
): Journal<Key, Value> {
  checkOptions(options, ['save', 'everyMs', 'maxEntries', 'coalesce', 'schema', 'table'])
  const { save, everyMs = 1_000, maxEntries = 500, coalesce = false, schema = 'public' } = options
  checkFunction('save', save)
  checkBoolean('coalesce', coalesce)
  const own = new CacheTables(client, schema, options.table ?? 'holdfast_journal', 'a statement of the journal')
  const table = own.name()
  const marker = markerOf(own.schema, table)
  const tables: Schema = {
    name: 'the table of the journal',
    loss: 'Values that were not saved yet are missing from the database',
    inspect: (executor) => inspectTables(executor, { tables: [table], functions: [marker.name] }),
    create: () => own.create([table], tableSql(table), [`${marker.sql};`]),
  }
  const pool = new Database(own.driver, tables, { migrate: true, clock: systemClock }).executor(own.call)
  const migrateTable = migrateOnce(own.driver, `${marker.sql};${denyApiRolesSql([table])}`)

  async function query(text: string, ...values: string[]): Promise<string[][]> {
    const rows = await textRows(pool, own.asWrite(text), ...values)
    migrateTable()
    return rows
  }

  const journal: JournalBackend<Key, Value> = {
    kind: 'journal',
    save,
    everyMs: checkInteger('everyMs', everyMs, { min: 1 }),
    maxEntries: checkInteger('maxEntries', maxEntries, { min: 1 }),

    // The lock puts the ids in the order of the commits. Otherwise an older entry could appear after a newer one has
    // been saved, and overwrite it.
    async append(namespace, entries) {
      await query(
        `insert into ${table} (namespace, name, entry) select $1, name, entry
        from pg_advisory_xact_lock(${own.lockKey(`append ${namespace}`)}),
          unnest(${linesOf('$2')}, ${linesOf('$3')}) with ordinality as added (name, entry, place) order by place`,
        namespace,
        entries.map(({ name }) => name).join('\n'),
        entries.map(({ text }) => text).join('\n'),
      )
    },

    async newest(names) {
      const sql = `select name, entry from unnest(${linesOf('$1')}) wanted,
        lateral (select name, entry from ${table} where ${IS_WANTED} order by id desc limit 1) newest`
      return (await query(sql, names.join('\n'))).map(entryOf)
    },

    async take({ namespace, limit, except, wait }, use) {
      if ((await query(`select 1 from ${table} where namespace = $1 limit 1`, namespace)).length === 0) return false
      return own.driver.transaction(async (tx) => {
        const executor = executorOf(tx)
        if (wait) await textRows(executor, "set local lock_timeout = '5s'")
        const lock = wait ? 'from pg_advisory_xact_lock' : 'where pg_try_advisory_xact_lock'
        if ((await textRows(executor, `select 1 ${lock}(${own.lockKey(`save ${namespace}`)})`)).length === 0)
          return false
        const rows = await textRows(executor, takeSql(table, limit, coalesce), namespace, except.join('\n'))
        await use(tx as never, rows.map(entryOf))
        return Number(rows[0]?.[2]) === limit
      })
    },
  }
  return journal
}

const entryOf = ([name = '', text = '']: readonly string[]): JournalEntry => ({ name, text })

/** The index has the hash of a name, because a long name would not fit. */
const IS_WANTED = 'hashtextextended(name, 0) = hashtextextended(wanted, 0) and name = wanted'

const tableSql = (table: string): string => `create table ${table} (
  namespace text collate "C" not null,
  id bigint generated always as identity,
  name text collate "C" not null,
  entry text not null,
  primary key (namespace, id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);
create index on ${table} (hashtextextended(name, 0), id);`

/**
 * The statistics of a queue are often wrong. So rows are deleted by their address and not by a join, and the limit is
 * hidden in a subquery: a planner that expects fewer rows than the limit reads and sorts the whole journal.
 */
function takeSql(table: string, limit: number, coalesce: boolean): string {
  const ofSameNames = `(select distinct name as wanted from oldest) names,
    lateral (select ctid as address from ${table} where ${IS_WANTED} offset 0) entries`
  return `with oldest as (
    select ctid as address, name from ${table}
    where namespace = $1 and name <> all(${linesOf('$2')}) order by id limit (select ${limit})
  ), taken as (
    delete from ${table} where ctid = any(array(select address from ${coalesce ? ofSameNames : 'oldest'})) returning *
  )
  select name, entry, (select count(*) from oldest)
  from ${coalesce ? '(select distinct on (name) * from taken order by name, id desc) newest' : 'taken'} order by id`
}
