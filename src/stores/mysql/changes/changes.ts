// `mysqlChanges`: the changes of MySQL and MariaDB tables for `cache.follow`, from triggers.
import { sqlChanges } from '../../../cache/follow/sql-log.js'
import type { ChangeSource } from '../../../cache/follow/types.js'
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import { Database } from '../../shared/sql/database.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { Schema } from '../../shared/sql/schema.js'
import { type MysqlPool, textOf } from '../driver/client.js'
import { errnoOf } from '../driver/failure.js'
import { MysqlDriver } from '../driver/mysql2.js'
import { identifier, NOW, textSql } from '../driver/names.js'
import { inspectLog, missingTriggersSql, tablesSql } from './sql.js'

const CALL = { label: 'a statement of the change log', timeoutMs: 30_000 }
const DUPLICATE_KEY = 1062

/** The options of `mysqlChanges`. */
export interface MysqlChangesOptions {
  /** The table of changes. The log and the triggers are named after it. Default `holdfast_changes`. */
  readonly table?: string
}

/**
 * The changes of tables in the pool's database, for `cache.follow`. It creates its tables and triggers. MySQL runs no
 * triggers for TRUNCATE and for the cascades of foreign keys.
 *
 * @example
 * ```ts
 * import { createCache } from 'holdfast/cache'
 * import { mysqlChanges } from 'holdfast/mysql'
 * import { createPool } from 'mysql2/promise'
 * const cache = createCache()
 * const changes = mysqlChanges(createPool({ uri: process.env.MYSQL_URL }))
 * await cache.follow(changes, { users: (row) => cache.invalidateTag(`user:${row.id}`) })
 * ```
 */
export function mysqlChanges(pool: MysqlPool, options: MysqlChangesOptions = {}): ChangeSource {
  const driver = new MysqlDriver(pool, systemClock)
  checkOptions(options, ['table'])
  const { table = 'holdfast_changes' } = options
  const inbox = identifier('table', table, 40)
  const log = identifier('table', `${table}_log`)
  const own = { name: table, inbox, log }
  const catalog: Executor = { query: (text, values = []) => driver.run({ text, values }, CALL) }
  const schema: Schema = {
    name: 'the tables of the change log',
    loss: 'Recorded changes are gone, so the caches that follow this log are cleared',
    inspect: (executor) => inspectLog(executor, own),
    async create() {
      const { missing, wasInstalled } = await inspectLog(catalog, own)
      // The inbox may have held unread changes. Emptying the log makes every reader clear its cache.
      await driver.define(CALL.label, tablesSql(own, { emptiesLog: wasInstalled && missing.includes(table) }))
    },
  }
  const database = new Database(driver, schema, { migrate: true, clock: systemClock })
  const query = async (text: string): Promise<string[][]> =>
    (await database.run({ text, values: [] }, CALL)).rows.map((row) => row.map(textOf))

  async function install(tables: readonly string[]): Promise<string[]> {
    const triggers = (await Promise.all(tables.map((followed) => missingTriggersSql(catalog, own, followed)))).flat()
    const lacksTables = (await inspectLog(catalog, own)).missing.length > 0
    try {
      if (lacksTables) await database.install()
      if (triggers.length > 0) await driver.define(CALL.label, triggers)
      return [...tables]
    } catch (cause) {
      if (driver.classify(cause) !== 'denied') throw cause
      const advice = 'Run this SQL as an administrator. The user needs SELECT, INSERT, DELETE and TRIGGER afterwards'
      const script = `DELIMITER //\n${[...(lacksTables ? tablesSql(own) : []), ...triggers].join('//\n')}//`
      const reason = ((cause as Error).cause as Error).message
      throw new StoreError(`${reason}. ${advice}:\n${script}`, { outcome: 'none', permanent: true, cause })
    }
  }

  return sqlChanges({
    inbox,
    log,
    nowUs: NOW,
    query,
    install,
    append: (number, atUs, records) =>
      query(`INSERT INTO ${log} VALUES (${number}, ${atUs}, ${textSql(records)})`).then(
        () => true,
        (error) => (errnoOf(error) === DUPLICATE_KEY ? false : Promise.reject(error)),
      ),
    // With `WHERE id IN (…)` the server may scan the table, and then waits for the records of open transactions.
    deleteFromInbox: (ids) =>
      query(`DELETE inbox FROM (${ids.map((id) => `SELECT ${id} AS id`).join(' UNION ALL ')}) ids
        STRAIGHT_JOIN ${inbox} inbox FORCE INDEX (PRIMARY) ON inbox.id = ids.id`),
  })
}
