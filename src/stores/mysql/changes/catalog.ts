// Reads which tables and triggers of a change log are installed.
import type { Executor } from '../../shared/sql/driver.js'
import type { TablesStatus } from '../../shared/sql/schema.js'
import { findMissingTables, listObjectNames } from '../driver/catalog.js'
import { toText } from '../driver/client.js'
import { classifyError } from '../driver/failure.js'
import type { ChangeLogTables } from './sql.js'

const TRIGGER_SUFFIX = /^_[0-9a-f]{12}_(insert|update|delete)$/

export interface InstalledTrigger {
  readonly name: string
  readonly table: string
  readonly event: string
  /** The account with whose rights it runs, as `user@host`. */
  readonly definer: string
  readonly created: string
  readonly body: string
  /**
   * The label of the trigger's BEGIN block, such as `v2`. It identifies the version of the trigger's SQL and the choice
   * of recorded columns. Triggers of the first version have no label, so it is empty.
   */
  readonly label: string
}

const isOwnTrigger = (name: string, trigger: string): boolean =>
  trigger.startsWith(name) && TRIGGER_SUFFIX.test(trigger.slice(name.length))

export async function queryAsText(executor: Executor, sql: string): Promise<string[][]> {
  return (await executor.query(sql)).rows.map((row) => row.map(toText))
}

/** Returns the triggers of the change log `logName`, on all tables. */
export async function readInstalledTriggers(executor: Executor, logName: string): Promise<InstalledTrigger[]> {
  const rows = await queryAsText(
    executor,
    `SELECT trigger_name, event_object_table, LOWER(event_manipulation) AS event, definer,
      CAST(UNIX_TIMESTAMP(created) AS CHAR) AS created, action_statement
    FROM information_schema.triggers WHERE event_object_schema = DATABASE() ORDER BY trigger_name LIMIT 1000000`,
  )
  return rows.flatMap(([name = '', table = '', event = '', definer = '', created = '', body = '']) =>
    isOwnTrigger(logName, name)
      ? [{ name, table, event, definer, created, body, label: /^(\w+):/.exec(body)?.[1] ?? '' }]
      : [],
  )
}

/** Returns all accounts as `user@host`, or undefined if this user may not list them. */
export function readAccounts(executor: Executor): Promise<string[] | undefined> {
  return queryAsText(executor, 'SELECT user, host FROM mysql.user LIMIT 1000000').then(
    (rows) => rows.map((row) => row.join('@')),
    (error) => (classifyError(error) === 'denied' ? undefined : Promise.reject(error)),
  )
}

/**
 * Finds out which tables of the change log are missing, and whether the log was installed before. An installation
 * creates the triggers last. So if a trigger exists but a table is missing, that table was lost.
 *
 * Another process may be installing the log at this moment, first the tables and then the triggers. So the triggers are
 * read first. In the other order, this function could see no tables, then see new triggers, and report a loss.
 */
export async function inspectChangeLog(
  executor: Executor,
  { name, log }: Omit<ChangeLogTables, 'inbox'>,
): Promise<TablesStatus> {
  const triggers = await listObjectNames(executor, 'triggers', undefined, name)
  const logName = `${name}_log`
  const missing = await findMissingTables(executor, undefined, [name, logName])
  const isEmptied =
    !missing.includes(logName) && (await executor.query(`SELECT 1 FROM ${log} WHERE number = 0`)).rows.length === 0
  return {
    missing: isEmptied ? [...missing, logName] : missing,
    wasInstalled: triggers.some((trigger) => isOwnTrigger(name.toLowerCase(), trigger)),
  }
}
