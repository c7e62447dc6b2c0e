// Reads the server's catalog, to find missing tables and to notice a restore from a backup.
//
// A missing table means either a first installation or lost data. Fences and idempotency records tell the two apart
// with a marker: an empty procedure that is created after the table. Tools that drop all tables leave procedures in
// place, so a marker without its table shows that the table was lost.
import type { Executor } from '../../shared/sql/driver.js'
import type { RestoreActivity } from '../../shared/sql/restore.js'
import { buildSchemaCommand, type TablesStatus } from '../../shared/sql/schema.js'
import { toText } from './client.js'
import { type MysqlNames, qualifiedName, quoteLiteral } from './names.js'

// Catalog queries

const CATALOG_COLUMNS = {
  tables: ['table_schema', 'table_name'],
  routines: ['routine_schema', 'routine_name'],
  triggers: ['trigger_schema', 'trigger_name'],
} as const

export const databaseNameSql = (database: string | undefined): string =>
  database === undefined ? 'DATABASE()' : quoteLiteral(database)

/** Names are compared and returned in lower case, because some servers store table names in lower case. */
export async function listObjectNames(
  { query }: Executor,
  kind: keyof typeof CATALOG_COLUMNS,
  database: string | undefined,
  prefix: string,
): Promise<string[]> {
  const [databaseColumn, nameColumn] = CATALOG_COLUMNS[kind]
  const { rows } = await query(`SELECT HEX(${nameColumn}) FROM information_schema.${kind}
    WHERE ${databaseColumn} = ${databaseNameSql(database)} LIMIT 1000000`)
  const names = rows.map(([hex]) => Buffer.from(toText(hex), 'hex').toString().toLowerCase())
  return names.filter((objectName) => objectName.startsWith(prefix.toLowerCase()))
}

export async function findMissingTables(
  executor: Executor,
  database: string | undefined,
  tables: readonly string[],
): Promise<string[]> {
  const existingTables = await listObjectNames(executor, 'tables', database, '')
  return tables.filter((table) => !existingTables.includes(table.toLowerCase()))
}

/** A subquery with the column `at`: the time at which the table was created. */
export const tableCreationTimeSql = (database: string | undefined, table: string): string =>
  `(SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = ${databaseNameSql(database)} AND table_name = ${quoteLiteral(table)})`

/**
 * Returns a fingerprint that keeps changing while a backup is being restored, as tables and procedures are recreated.
 * `isRestoring` is always false, because the restore's session is not visible to all users.
 */
export async function readRestoreActivity({ query }: Executor, database?: string): Promise<RestoreActivity> {
  const fingerprintSql = (kind: keyof typeof CATALOG_COLUMNS, createdColumn: string): string =>
    `(SELECT CONCAT_WS(' ', COUNT(*), MAX(${createdColumn})) FROM information_schema.${kind}
      WHERE ${CATALOG_COLUMNS[kind][0]} = ${databaseNameSql(database)})`
  const { rows } = await query(
    `SELECT CONCAT(${fingerprintSql('tables', 'create_time')}, ${fingerprintSql('routines', 'created')}) AS stamp`,
  )
  const [fingerprint] = rows[0] ?? []
  return { isRestoring: false, fingerprint: toText(fingerprint) }
}

// Markers and installation

/** The longest table name whose marker fits MySQL's limit of 64 characters. */
const MARKER_PREFIX_LENGTH_MAX = 54

export const markerName = (table: string): string => `${table.slice(-MARKER_PREFIX_LENGTH_MAX)}_installed`

/**
 * Adds IF NOT EXISTS to CREATE PROCEDURE or CREATE TRIGGER. In Group Replication, two primaries can run the same
 * statement at once. Without the clause, each would fail to apply that of the other, and leave the group. MySQL has the
 * clause since 8.0.29. MariaDB skips the comment: Galera runs DDL in one order on all nodes, so it needs no clause.
 */
export const addIfNotExists = (sql: string): string =>
  sql.replace(/^CREATE (PROCEDURE|TRIGGER) /, '$&/*!80029 IF NOT EXISTS */ ')

/** Callers ignore a failure, since a table works without its marker. */
export const createMarkerSql = (database: string | undefined, table: string): string =>
  `CREATE PROCEDURE ${qualifiedName(database, markerName(table))}() SQL SECURITY INVOKER BEGIN END`

/**
 * Another process may be creating the table and then the marker at this moment. So the marker is read first. In the
 * other order, this function could see no table, then see the new marker, and report a loss.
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

export const schemaCommand = ({ database, table }: MysqlNames, ...flags: string[]): string =>
  buildSchemaCommand('mysql', { schema: database, table }, flags)
