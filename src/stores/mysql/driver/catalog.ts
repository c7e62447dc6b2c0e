// Finds out whether a feature's tables are missing, and whether they existed before.
import type { Executor } from '../../shared/sql/driver.js'
import type { Condition } from '../../shared/sql/schema.js'
import { textOf } from './client.js'
import { qualified, textSql } from './names.js'

/** The columns of information_schema with the database and the name of each kind of object. */
const COLUMNS = {
  tables: ['table_schema', 'table_name'],
  routines: ['routine_schema', 'routine_name'],
  triggers: ['trigger_schema', 'trigger_name'],
} as const

/** Returns the names in a database that begin with `prefix`, in lower case: a server may store table names that way. */
export async function namesIn(
  { query }: Executor,
  kind: keyof typeof COLUMNS,
  database: string | undefined,
  prefix: string,
): Promise<string[]> {
  const [schema, name] = COLUMNS[kind]
  const { rows } = await query(`SELECT HEX(${name}) FROM information_schema.${kind}
    WHERE ${schema} = ${database === undefined ? 'DATABASE()' : textSql(database)} LIMIT 1000000`)
  const names = rows.map(([hex]) => Buffer.from(textOf(hex), 'hex').toString().toLowerCase())
  return names.filter((found) => found.startsWith(prefix.toLowerCase()))
}

/** Returns those of `tables` that do not exist. */
export async function missingTables(
  executor: Executor,
  database: string | undefined,
  tables: readonly string[],
): Promise<string[]> {
  const existing = await namesIn(executor, 'tables', database, '')
  return tables.filter((table) => !existing.includes(table.toLowerCase()))
}

/** The longest table name whose marker fits MySQL's limit of 64 characters. */
const MARKED_LENGTH_MAX = 54

/**
 * Names the marker of a single table: an empty procedure that is created after the table. Tools that drop tables leave
 * the marker, so a new process can tell a repair from a first installation.
 */
export const markerOf = (table: string): string => `${table.slice(-MARKED_LENGTH_MAX)}_installed`

/** Creates the marker. Callers ignore a failure, since a table works without its marker. */
export const markerSql = (database: string | undefined, table: string): string =>
  `CREATE PROCEDURE ${qualified(database, markerOf(table))}() SQL SECURITY INVOKER BEGIN END`

/**
 * Inspects a single table. The marker is read before the table. Otherwise a first installation between the two reads
 * would look like a lost table.
 */
export async function inspectMarked(
  executor: Executor,
  database: string | undefined,
  table: string,
): Promise<Condition> {
  const markers = await namesIn(executor, 'routines', database, markerOf(table))
  return { wasInstalled: markers.length > 0, missing: await missingTables(executor, database, [table]) }
}
