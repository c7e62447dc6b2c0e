// `mysqlChanges`: the changes of MySQL and MariaDB tables for `cache.follow`, from triggers.
import { sqlChanges } from '../../../cache/follow/sql-log.js'
import type { ChangeSource } from '../../../cache/follow/types.js'
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import {
  cellsOf,
  checkPool,
  connectionOf,
  type MysqlConnection,
  type MysqlPool,
  PLAIN_ROWS,
  textOf,
} from '../driver/client.js'
import { errnoOf, failure } from '../driver/failure.js'
import { identifier } from '../driver/names.js'
import { missingSql, NOW_US, textSql } from './sql.js'

const LABEL = 'a statement of the change log'
const TIMEOUT_MS = 30_000
const DUPLICATE_KEY = 1062
const TRIGGER_EXISTS = 1359
const ACCESS_DENIED = [1044, 1142, 1227, 1419]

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
  checkPool(pool)
  checkOptions(options, ['table'])
  const { table = 'holdfast_changes' } = options
  const inbox = identifier('table', table, 40)
  const log = identifier('table', `${table}_log`)
  // The COMMIT is for servers that have autocommit turned off.
  const query = (sql: string) => run(pool, [sql, 'COMMIT'])
  return sqlChanges({
    inbox,
    log,
    nowUs: NOW_US,
    query,
    async install(tables) {
      await create(pool, await missingSql({ name: table, inbox, log, query }, tables))
      return [...tables]
    },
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

async function create(pool: MysqlPool, statements: readonly string[]): Promise<void> {
  // The application's queries queue behind a statement that waits for a table lock.
  const limitWait = 'SET @holdfast_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 5'
  for (const sql of statements) {
    try {
      await run(pool, [limitWait, sql, 'COMMIT', 'SET SESSION lock_wait_timeout = @holdfast_lock_wait'])
    } catch (cause) {
      if (errnoOf(cause) === TRIGGER_EXISTS) continue // another process was faster
      if (!ACCESS_DENIED.includes(errnoOf(cause) ?? 0)) throw cause
      const advice = 'Run this SQL as an administrator. The user needs SELECT, INSERT, DELETE and TRIGGER afterwards'
      const script = `DELIMITER //\n${statements.join('//\n')}//`
      const reason = ((cause as Error).cause as Error).message
      throw new StoreError(`${reason}. ${advice}:\n${script}`, { outcome: 'none', permanent: true, cause })
    }
  }
}

/** Runs statements on one connection and returns the rows of the first. After an error the connection is closed. */
async function run(pool: MysqlPool, statements: readonly string[]): Promise<string[][]> {
  const connection = await new Promise<MysqlConnection>((resolve, reject) =>
    connectionOf(pool, (error, taken) => (error ? reject(failure(error, LABEL, false)) : resolve(taken))),
  )
  try {
    const answers: unknown[] = []
    for (const sql of statements) answers.push(await send(connection, sql))
    connection.release()
    return Array.isArray(answers[0]) ? answers[0].map((row) => cellsOf(row).map(textOf)) : []
  } catch (error) {
    connection.destroy()
    throw failure(error, LABEL, true)
  }
}

function send(connection: MysqlConnection, sql: string): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const timer = systemClock.setTimer(TIMEOUT_MS, () => reject(new Error(`no answer within ${TIMEOUT_MS} ms`)))
    connection.query({ sql, ...PLAIN_ROWS }, (error, answer) => {
      timer.cancel()
      if (error) reject(error)
      else resolve(answer)
    })
  })
}
