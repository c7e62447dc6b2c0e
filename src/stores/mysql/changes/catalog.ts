// Reads from the server's catalog which parts of a change log exist, so that installation.ts can repair the rest. A
// change log consists of triggers, the inbox table that they write row changes to, and the log table that caches read.
import type { Executor } from '../../shared/sql/driver.js'
import type { TablesStatus } from '../../shared/sql/schema.js'
import { databaseNameSql, findMissingTables, listObjectNames } from '../driver/catalog.js'
import { toText } from '../driver/client.js'
import { classifyError } from '../driver/failure.js'
import { qualifiedName } from '../driver/names.js'

/** Follows the change log's name, as in `holdfast_changes_0a1b2c3d4e5f_insert`. */
const TRIGGER_SUFFIX = /^_[0-9a-f]{12}_(insert|update|delete)$/
/** Captures `v2` in `v2: BEGIN …`. */
const BLOCK_LABEL = /^(\w+):/

export interface InstalledTrigger {
  readonly name: string
  readonly table: string
  readonly event: string
  /** The account with whose privileges it runs, as `user@host`. */
  readonly definer: string
  readonly created: string
  readonly body: string
  /**
   * The label of the trigger's BEGIN block, such as `v2`. It identifies the version of the trigger's SQL and the choice
   * of recorded columns. Triggers of the first version have no label, so it is empty.
   */
  readonly label: string
}

const isTriggerOfLog = (logName: string, triggerName: string): boolean =>
  triggerName.startsWith(logName) && TRIGGER_SUFFIX.test(triggerName.slice(logName.length))

export async function queryAsText(executor: Executor, sql: string): Promise<string[][]> {
  return (await executor.query(sql)).rows.map((row) => row.map(toText))
}

export async function readInstalledTriggers(
  executor: Executor,
  database: string | undefined,
  logName: string,
): Promise<InstalledTrigger[]> {
  const rows = await queryAsText(
    executor,
    `SELECT trigger_name, event_object_table, LOWER(event_manipulation) AS event, definer,
      CAST(UNIX_TIMESTAMP(created) AS CHAR) AS created, action_statement
    FROM information_schema.triggers WHERE event_object_schema = ${databaseNameSql(database)}
    ORDER BY trigger_name LIMIT 1000000`,
  )
  return rows.flatMap(([name = '', table = '', event = '', definer = '', created = '', body = '']) => {
    if (!isTriggerOfLog(logName, name)) return []
    const [, label = ''] = BLOCK_LABEL.exec(body) ?? []
    return [{ name, table, event, definer, created, body, label }]
  })
}

/** Returns all accounts as `user@host`, or undefined if this user may not list them. */
export function readAccounts(executor: Executor): Promise<string[] | undefined> {
  return queryAsText(executor, 'SELECT user, host FROM mysql.user LIMIT 1000000').then(
    (rows) => rows.map((row) => row.join('@')),
    (error) => (classifyError(error) === 'denied' ? undefined : Promise.reject(error)),
  )
}

/**
 * An installation creates the triggers last. So if a trigger exists but a table is missing, that table was lost.
 *
 * Another process may be installing the log at this moment, first the tables and then the triggers. So the triggers are
 * read first. In the other order, this function could see no tables, then see new triggers, and report a loss.
 */
export async function inspectChangeLog(
  executor: Executor,
  database: string | undefined,
  name: string,
): Promise<TablesStatus> {
  const triggers = await listObjectNames(executor, 'triggers', database, name)
  const logTableName = `${name}_log`
  const missing = await findMissingTables(executor, database, [name, logTableName])
  const log = qualifiedName(database, logTableName)

  // Row 0 is inserted at installation. A log without it has been emptied, and counts as missing.
  const isLogEmptied =
    !missing.includes(logTableName) && (await executor.query(`SELECT 1 FROM ${log} WHERE number = 0`)).rows.length === 0
  return {
    missing: isLogEmptied ? [...missing, logTableName] : missing,
    wasInstalled: triggers.some((trigger) => isTriggerOfLog(name.toLowerCase(), trigger)),
  }
}
