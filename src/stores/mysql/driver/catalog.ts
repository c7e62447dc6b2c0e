// Finds out whether a feature's tables are missing, and whether they existed before.
import type { Executor } from '../../shared/sql/driver.js'
import type { RestoreActivity } from '../../shared/sql/restore.js'
import { buildSchemaCommand, type TablesStatus } from '../../shared/sql/schema.js'
import { toText } from './client.js'
import { type MysqlNames, qualifiedName, quoteLiteral } from './names.js'

/** For each view of information_schema, the two columns that hold an object's database and its name. */
const COLUMNS = {
  tables: ['table_schema', 'table_name'],
  routines: ['routine_schema', 'routine_name'],
  triggers: ['trigger_schema', 'trigger_name'],
} as const

const schemaSql = (database: string | undefined): string =>
  database === undefined ? 'DATABASE()' : quoteLiteral(database)

/**
 * Returns the names of the tables, routines or triggers that begin with `prefix`. Names are compared and returned in
 * lower case, because some servers store table names in lower case.
 */
export async function listObjectNames(
  { query }: Executor,
  kind: keyof typeof COLUMNS,
  database: string | undefined,
  prefix: string,
): Promise<string[]> {
  const [schema, name] = COLUMNS[kind]
  const { rows } = await query(`SELECT HEX(${name}) FROM information_schema.${kind}
    WHERE ${schema} = ${schemaSql(database)} LIMIT 1000000`)
  const names = rows.map(([hex]) => Buffer.from(toText(hex), 'hex').toString().toLowerCase())
  return names.filter((found) => found.startsWith(prefix.toLowerCase()))
}

/** Returns those of `tables` that do not exist. */
export async function findMissingTables(
  executor: Executor,
  database: string | undefined,
  tables: readonly string[],
): Promise<string[]> {
  const existing = await listObjectNames(executor, 'tables', database, '')
  return tables.filter((table) => !existing.includes(table.toLowerCase()))
}

/** A subquery with the column `at`: the time at which the table was created. */
export const tableCreationTimeSql = (database: string | undefined, table: string): string =>
  `(SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = ${schemaSql(database)} AND table_name = ${quoteLiteral(table)})`

/** A restore drops and creates one table after another, and then the procedures. Its session is not visible to all users. */
export async function readRestoreActivity({ query }: Executor, database?: string): Promise<RestoreActivity> {
  const stampOf = (kind: keyof typeof COLUMNS, time: string): string =>
    `(SELECT CONCAT_WS(' ', COUNT(*), MAX(${time})) FROM information_schema.${kind}
      WHERE ${COLUMNS[kind][0]} = ${schemaSql(database)})`
  const { rows } = await query(
    `SELECT CONCAT(${stampOf('tables', 'create_time')}, ${stampOf('routines', 'created')}) AS stamp`,
  )
  return { isRestoring: false, fingerprint: toText(rows[0]?.[0]) }
}

/** The longest table name whose marker fits MySQL's limit of 64 characters. */
const MARKED_LENGTH_MAX = 54

/**
 * Returns the name of a table's marker. The marker is an empty procedure, created after the table to show that the
 * table has existed. Tools that drop all tables leave procedures in place. So a process that finds the marker but no
 * table knows that the table was lost.
 */
export const markerName = (table: string): string => `${table.slice(-MARKED_LENGTH_MAX)}_installed`

/**
 * Adds IF NOT EXISTS to a statement that creates a procedure or a trigger. Two primaries of a group can run the same
 * statement at once. Without the clause, each would fail to apply that of the other, and leave the group. MySQL has the
 * clause since 8.0.29. MariaDB skips the comment: Galera runs DDL in one order on all nodes, so it needs no clause.
 */
export const addIfNotExists = (sql: string): string =>
  sql.replace(/^CREATE (PROCEDURE|TRIGGER) /, '$&/*!80029 IF NOT EXISTS */ ')

/** Creates the marker. Callers ignore a failure, since a table works without its marker. */
export const createMarkerSql = (database: string | undefined, table: string): string =>
  `CREATE PROCEDURE ${qualifiedName(database, markerName(table))}() SQL SECURITY INVOKER BEGIN END`

/**
 * Finds out whether a table is missing, and whether its marker exists. Another process may be creating the table and
 * then the marker at this moment. So the marker is read first. In the other order, this function could see no table,
 * then see the new marker, and report a loss.
 */
export async function inspectTableAndMarker(
  executor: Executor,
  database: string | undefined,
  table: string,
): Promise<TablesStatus> {
  const markers = await listObjectNames(executor, 'routines', database, markerName(table))
  return { wasInstalled: markers.length > 0, missing: await findMissingTables(executor, database, [table]) }
}

/**
 * Whether an installation should create the marker of an existing table. A user without privileges on routines cannot
 * see the marker, and cannot create it either.
 */
export async function needsMarker(executor: Executor, database: string | undefined, table: string): Promise<boolean> {
  if ((await listObjectNames(executor, 'routines', database, markerName(table))).length > 0) return false
  const { rows } = await executor.query('SHOW GRANTS')
  return rows.some(([grant]) => /(ALL PRIVILEGES|CREATE ROUTINE).* ON .*\.\* TO /.test(toText(grant)))
}

/** Returns the shell command that prints the installation SQL for this database and table name. */
export const schemaCommand = ({ database, table }: MysqlNames, ...flags: string[]): string =>
  buildSchemaCommand('mysql', { schema: database, table }, flags)
