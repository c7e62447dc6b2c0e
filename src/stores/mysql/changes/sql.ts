// The SQL that creates a change log: triggers that write each row change as JSON to a table, the inbox, and the log
// table to which caches move those records (see cache/follow/sql-log.ts). An UPDATE is recorded as
// `["users", {old row}, {new row}]`.
//
// test/stores/mysql/rendered/changes.sql has the rendered SQL.
//
// A trigger names each column that it records, so it becomes outdated when the table's columns change. To reveal that,
// the trigger's name contains a hash of the columns.
//
// The log uses InnoDB, so with GTIDs (the default in MySQL 9.6), the triggers make writes to a MyISAM table fail.
import { createHash } from 'node:crypto'
import { digest } from '../../../cache/follow/digest.js'
import { NOW_US_SQL, quoteIdentifier, quoteLiteral } from '../driver/names.js'

const ROWS_BY_EVENT = { insert: ['NEW'], update: ['OLD', 'NEW'], delete: ['OLD'] }
/** Columns of these types could exceed `max_allowed_packet`, and so make the application's write fail. */
export const UNRECORDED_TYPES = /blob|mediumtext|longtext|json|geom|point|linestring|polygon|vector/
const NO_SUCH_TABLE = 1146
/** TRUNCATE resets the inbox's ids to 1, so an id below this one reveals that the inbox was truncated. */
export const FIRST_INBOX_ID = 10 ** 15

export interface ChangeLogTables {
  /** The unquoted name of the inbox, with which all other names begin. `inbox` and `log` are quoted. */
  readonly name: string
  readonly inbox: string
  readonly log: string
}

export interface FollowedTable {
  readonly name: string
  /** The name, type and full type of each column, such as `['id', 'int', 'int(5) unsigned zerofill']`. */
  readonly columns: readonly (readonly string[])[]
}

export interface TriggerDefinition {
  readonly name: string
  readonly event: string
  /**
   * The label of the trigger's BEGIN block. It identifies the version of the SQL and the choice of columns. A repair
   * reads the label back from information_schema to see whether the installed trigger is up to date.
   */
  readonly label: string
  readonly sql: string
}

export const createChangeTablesSql = ({ inbox, log }: ChangeLogTables, { emptiesLog = false } = {}): string[] => [
  `CREATE TABLE IF NOT EXISTS ${inbox}
  (id BIGINT AUTO_INCREMENT PRIMARY KEY, at_us BIGINT NOT NULL, record LONGBLOB NOT NULL)
  ENGINE = InnoDB AUTO_INCREMENT = ${FIRST_INBOX_ID}`,
  `CREATE TABLE IF NOT EXISTS ${log}
  (number BIGINT PRIMARY KEY, at_us BIGINT NOT NULL, records LONGBLOB NOT NULL) ENGINE = InnoDB`,
  ...(emptiesLog ? [`DELETE FROM ${log} WHERE number >= 0`] : []),
  `INSERT IGNORE INTO ${log} VALUES (0, ${NOW_US_SQL}, '[]')`,
]

const insertRecordSql = ({ inbox }: ChangeLogTables, table: string, rows: string): string =>
  `INSERT INTO ${inbox} (at_us, record) VALUES (${NOW_US_SQL}, JSON_ARRAY(${quoteLiteral(table)}, ${rows}))`

/** Returns an INSERT that tells the caches that any row of the table may have changed without being recorded. */
export const recordGapSql = (logTables: ChangeLogTables, table: string): string =>
  insertRecordSql(logTables, table, 'NULL')

/** Returns the three triggers of a table. They record `chosenColumns`, or whole rows if that is undefined. */
export function buildTriggers(
  logTables: ChangeLogTables,
  table: FollowedTable,
  chosenColumns: readonly string[] | undefined,
): TriggerDefinition[] {
  const recordableColumns = table.columns.filter(([, type = '']) => !UNRECORDED_TYPES.test(type))
  const columnsHash = createHash('sha256')
    .update(JSON.stringify([table.name, recordableColumns]))
    .digest('hex')
    .slice(0, 12)
  const recordedColumns = recordableColumns.filter(([name = '']) => chosenColumns?.includes(name) ?? true)
  const label = chosenColumns === undefined ? 'v2' : `v2_${digest(chosenColumns)}`

  return Object.entries(ROWS_BY_EVENT).map(([event, rows]) => {
    const name = `${logTables.name}_${columnsHash}_${event}`
    const rowsAsJson = rows.map(
      (row) => `JSON_OBJECT(${recordedColumns.map((column) => jsonMemberSql(row, column)).join(', ')})`,
    )
    // An error in a trigger would make the application's write fail, so the trigger has two error handlers.
    //
    // The outer handler runs if the row cannot be recorded, for example after a migration has dropped a column. The
    // handler records that any row may have changed, and the caches clear themselves when they read that record. This
    // happens on every write until the trigger is replaced.
    //
    // The inner handler ignores a missing inbox. No change is overlooked, because the repair that recreates the inbox
    // also clears the caches.
    const sql = `CREATE TRIGGER ${quoteIdentifier('trigger', name)} AFTER ${event} ON ${quoteIdentifier('table', table.name)} FOR EACH ROW ${label}: BEGIN
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
    DECLARE EXIT HANDLER FOR ${NO_SUCH_TABLE} BEGIN END;
    ${recordGapSql(logTables, table.name)};
  END;
  ${insertRecordSql(logTables, table.name, rowsAsJson.join(', '))};
END`
    return { name, event, label, sql }
  })
}

/**
 * Returns the table's columns that a trigger with this body records. It looks for their names as hex literals, because
 * MySQL's catalog can garble the identifiers in a body.
 */
export function findRecordedColumns(table: FollowedTable, body: string): string[] {
  const rowsAsJson = body.slice(body.indexOf('JSON_OBJECT(')) // the table's own name comes before this
  const names = table.columns.map(([name = '']) => name)
  return names.filter((name) => rowsAsJson.includes(`'${Buffer.from(name).toString('hex')}'`))
}

function jsonMemberSql(row: string, [name = '', type = '', fullType = '']: readonly string[]): string {
  const column = `${row}.${quoteIdentifier('column', name)}`
  const member = (value: string) => `${quoteLiteral(name)}, ${value}`

  // MariaDB would write bits as raw bytes, and keep the leading zeros of ZEROFILL. Neither is JSON.
  if (/^(bit|year)$/.test(type) || fullType.endsWith('zerofill')) return member(`${column} + 0`)
  if (/int$|decimal|float|double/.test(type)) return member(column)
  // Columns with different collations cannot be arguments of one function, so each is converted.
  const text = type.includes('binary') ? `LOWER(HEX(${column}))` : column
  return member(`CONCAT(_utf8mb4'', CONVERT(${text} USING utf8mb4))`)
}
