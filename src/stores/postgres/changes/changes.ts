// `postgresChanges`: the changes of Postgres tables for `cache.follow`, from triggers or from the write-ahead log.
import { sqlChanges } from '../../../cache/follow/sql-log.js'
import type { ChangeSource } from '../../../cache/follow/types.js'
import { systemClock } from '../../../core/clock.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import { Database } from '../../shared/sql/database.js'
import type { Schema } from '../../shared/sql/schema.js'
import { CacheTables, textRows } from '../driver/cache-tables.js'
import { inspectTables } from '../driver/catalog.js'
import type { PostgresClient } from '../driver/client.js'
import { identifier, NOW } from '../driver/names.js'
import { Replication } from './replication.js'
import { addTriggers, changeLogObjects, changeTablesSql, type FollowedTable, firstBatchSql } from './sql.js'

/** The options of `postgresChanges`. */
export interface PostgresChangesOptions {
  /** 'replication' reads the write-ahead log and needs `wal_level = logical`. Default 'triggers'. */
  readonly from?: 'triggers' | 'replication'
  /** The schema of Holdfast's own tables. Default `public`. */
  readonly schema?: string
  /** The table of changes. The log, triggers and publication are named after it. Default `holdfast_changes`. */
  readonly table?: string
}

/**
 * The changes of tables in Postgres, for `cache.follow`. It creates its tables and triggers, or its replication slot.
 *
 * @example
 * ```ts
 * import { createCache } from 'holdfast/cache'
 * import { postgresChanges } from 'holdfast/postgres'
 * import { Pool } from 'pg'
 * const cache = createCache()
 * await cache.follow(postgresChanges(new Pool()), { users: (row) => cache.invalidateTag(`user:${row.id}`) })
 * ```
 */
export function postgresChanges(client: PostgresClient, options: PostgresChangesOptions = {}): ChangeSource {
  checkOptions(options, ['from', 'schema', 'table'])
  const { from = 'triggers', schema = 'public', table = 'holdfast_changes' } = options
  if (from !== 'triggers' && from !== 'replication') {
    throw new InvalidArgumentError('from', from, "must be 'triggers' or 'replication'")
  }
  const own = new CacheTables(client, schema, table, 'a statement of the change log')
  const replication = from === 'replication' ? new Replication(own) : undefined
  const inbox = own.name()
  const log = own.name('_log')
  let database = databaseOf(own, [])
  const query = (sql: string, ...values: string[]) => textRows(database.executor(own.call), own.asWrite(sql), ...values)
  return sqlChanges({
    inbox,
    log,
    nowUs: NOW,
    async install(names) {
      const tables = await Promise.all(names.map((name) => findTable(own, name)))
      await replication?.check(tables)
      const capture = tables.map((one) => replication?.publishSql(one) ?? addTriggers(own, one))
      const capturing = databaseOf(own, capture)
      await capturing.install()
      database = capturing
      await replication?.createSlot()
      return tables.map(({ recordedName }) => recordedName)
    },
    query,
    async append(number, atUs, records) {
      const sql = `insert into ${log} values (${number}, ${atUs}, $1) on conflict do nothing returning number`
      return (await query(sql, records)).length > 0
    },
    deleteFromInbox: (ids) => query(`delete from ${inbox} where id = any($1::text::bigint[])`, `{${ids}}`),
    refill: async () => (await replication?.copyToInbox()) === true,
  })
}

/** `capture` is the PL/pgSQL that makes the followed tables report their changes. A repair runs it again. */
function databaseOf(own: CacheTables, capture: readonly string[]): Database {
  const objects = changeLogObjects(own.name(), own.name('_log'), own.name('_record'))
  const schema: Schema = {
    name: 'the tables of the change log',
    loss: 'Caches that follow the log are cleared',
    inspect: (executor) => inspectTables(executor, objects),
    create: () => own.create(objects.tables, changeTablesSql(own), [firstBatchSql(own.name('_log')), ...capture]),
  }
  return new Database(own.driver, schema, { migrate: true, clock: systemClock })
}

async function findTable(own: CacheTables, name: string): Promise<FollowedTable> {
  const parts = name.split(/\.(.*)/s, 2).map((part) => identifier('table', part))
  const [[schema, table, kind] = []] = await own.catalog(
    `select nspname::text, relname::text, relkind::text from pg_class c join pg_namespace n on n.oid = relnamespace
    where c.oid = to_regclass($1) and relkind in ('r', 'p')`,
    parts.join('.'),
  )
  if (kind === undefined) {
    throw new InvalidArgumentError(
      'table',
      name,
      'must be an existing table, not a view: write users or app.users, in exact case',
    )
  }
  const quoted = `${identifier('schema', schema)}.${identifier('table', table)}`
  return { quoted, recordedName: `${schema}.${table}`, isPartitioned: kind === 'p' }
}
