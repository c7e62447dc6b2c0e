// The SQL that creates the tables and triggers of a change log. cache/follow/sql-log.ts describes the tables. A trigger
// names each column that it records, so it becomes outdated when the table's columns change. To reveal an outdated
// trigger, the name of each trigger contains a hash of the table's columns.
//
// The log uses InnoDB, so with GTIDs (the default in MySQL 9.6), the triggers make writes to a MyISAM table fail.
import { createHash } from 'node:crypto'
import { digest } from '../../../cache/follow/digest.js'
import { NOW_US_SQL, quoteIdentifier, quoteLiteral } from '../driver/names.js'

const ROWS = { insert: ['NEW'], update: ['OLD', 'NEW'], delete: ['OLD'] }
/** Columns of these types could exceed `max_allowed_packet`, and so make the application's write fail. */
export const UNRECORDED_TYPES = /blob|mediumtext|longtext|json|geom|point|linestring|polygon|vector/
const NO_SUCH_TABLE = 1146
/**
 * The ids of the inbox (the table that the triggers write to) start here. TRUNCATE resets them to 1, so a lower id
 * reveals that the inbox was truncated.
 */
export const FIRST_INBOX_ID = 10 ** 15

export interface ChangeLogTables {
  readonly name: string
  readonly inbox: string
  readonly log: string
}

export interface FollowedTable {
  readonly name: string
  /** The name, the type and the full definition of the type of each column. */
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

const recordSql = ({ inbox }: ChangeLogTables, table: string, rows: string): string =>
  `INSERT INTO ${inbox} (at_us, record) VALUES (${NOW_US_SQL}, JSON_ARRAY(${quoteLiteral(table)}, ${rows}))`

/** Returns an INSERT that tells the caches that any row of the table may have changed without being recorded. */
export const recordGapSql = (own: ChangeLogTables, table: string): string => recordSql(own, table, 'NULL')

/** Returns the three triggers of a table. They record the `chosen` columns, or whole rows if `chosen` is undefined. */
export function buildTriggers(
  own: ChangeLogTables,
  table: FollowedTable,
  chosen: readonly string[] | undefined,
): TriggerDefinition[] {
  const usual = table.columns.filter(([, type = '']) => !UNRECORDED_TYPES.test(type))
  const hash = createHash('sha256')
    .update(JSON.stringify([table.name, usual]))
    .digest('hex')
    .slice(0, 12)
  const columns = usual.filter(([name = '']) => chosen?.includes(name) ?? true)
  const label = chosen === undefined ? 'v2' : `v2_${digest(chosen)}`
  return Object.entries(ROWS).map(([event, rows]) => {
    const name = `${own.name}_${hash}_${event}`
    const objects = rows.map((row) => `JSON_OBJECT(${columns.map((column) => memberSql(row, column)).join(', ')})`)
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
    ${recordGapSql(own, table.name)};
  END;
  ${recordSql(own, table.name, objects.join(', '))};
END`
    return { name, event, label, sql }
  })
}

function memberSql(row: string, [name = '', type = '', definition = '']: readonly string[]): string {
  const column = `${row}.${quoteIdentifier('column', name)}`
  const member = (value: string) => `${quoteLiteral(name)}, ${value}`
  // MariaDB would write bits as raw bytes, and keep the leading zeros of ZEROFILL. Neither is JSON.
  if (/^(bit|year)$/.test(type) || definition.endsWith('zerofill')) return member(`${column} + 0`)
  if (/int$|decimal|float|double/.test(type)) return member(column)
  // Columns with different collations cannot be arguments of one function, so each is converted.
  const text = type.includes('binary') ? `LOWER(HEX(${column}))` : column
  return member(`CONCAT(_utf8mb4'', CONVERT(${text} USING utf8mb4))`)
}
