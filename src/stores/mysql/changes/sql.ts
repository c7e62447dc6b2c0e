// The SQL that creates the tables and triggers of a change log. cache/follow/sql-log.ts describes the tables.
// A trigger has to list its columns. So its name contains their hash, and it is replaced when they change.
import { createHash } from 'node:crypto'
import { InvalidArgumentError } from '../../../core/errors.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { Condition } from '../../shared/sql/schema.js'
import { missingTables, namesIn } from '../driver/catalog.js'
import { textOf } from '../driver/client.js'
import { identifier, NOW, textSql } from '../driver/names.js'

const ROWS = { insert: ['NEW'], update: ['OLD', 'NEW'], delete: ['OLD'] }
/** Columns of these types could exceed `max_allowed_packet`, and so make the application's write fail. */
const LEFT_OUT = /blob|mediumtext|longtext|json|geom|point|linestring|polygon|vector/
const UNKNOWN_COLUMN = 1054
const NO_SUCH_TABLE = 1146
const TRIGGER_SUFFIX = /^_[0-9a-f]{12}_(insert|update|delete)$/

interface OwnTables {
  readonly name: string
  readonly inbox: string
  readonly log: string
}

const isOwnTrigger = (name: string, trigger: string): boolean =>
  trigger.startsWith(name) && TRIGGER_SUFFIX.test(trigger.slice(name.length))

/** Reads in the reverse order of the creation, so that a concurrent first installation is not taken for a loss. */
export async function inspectLog(executor: Executor, { name, log }: Omit<OwnTables, 'inbox'>): Promise<Condition> {
  const triggers = await namesIn(executor, 'triggers', undefined, name)
  const logName = `${name}_log`
  const missing = await missingTables(executor, undefined, [name, logName])
  const isEmptied =
    !missing.includes(logName) && (await executor.query(`SELECT 1 FROM ${log} WHERE number = 0`)).rows.length === 0
  return {
    missing: isEmptied ? [...missing, logName] : missing,
    wasInstalled: triggers.some((trigger) => isOwnTrigger(name.toLowerCase(), trigger)),
  }
}

export const tablesSql = ({ inbox, log }: OwnTables, { emptiesLog = false } = {}): string[] => [
  `CREATE TABLE IF NOT EXISTS ${inbox}
  (id BIGINT AUTO_INCREMENT PRIMARY KEY, at_us BIGINT NOT NULL, record LONGBLOB NOT NULL) ENGINE = InnoDB`,
  `CREATE TABLE IF NOT EXISTS ${log}
  (number BIGINT PRIMARY KEY, at_us BIGINT NOT NULL, records LONGBLOB NOT NULL) ENGINE = InnoDB`,
  ...(emptiesLog ? [`DELETE FROM ${log} WHERE number >= 0`] : []),
  `INSERT IGNORE INTO ${log} VALUES (0, ${NOW}, '[]')`,
]

/** Returns the statements that create the missing triggers of `table`, and drop its outdated ones. */
export async function missingTriggersSql(
  executor: Executor,
  { name, inbox }: OwnTables,
  table: string,
): Promise<string[]> {
  const query = async (sql: string): Promise<string[][]> =>
    (await executor.query(sql)).rows.map((row) => row.map(textOf))
  const quoted = identifier('table', table)
  const all = await query(`SELECT column_name, data_type, column_type FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name = ${textSql(table)} ORDER BY ordinal_position`)
  if (all.length === 0)
    throw new InvalidArgumentError('table', table, "must be an existing table of the pool's database")
  const columns = all.filter(([, type = '']) => !LEFT_OUT.test(type))
  const hash = createHash('sha256')
    .update(JSON.stringify([table, columns]))
    .digest('hex')
    .slice(0, 12)
  const triggers = await query(`SELECT trigger_name, event_object_table FROM information_schema.triggers
    WHERE event_object_schema = DATABASE()`)
  const existing = triggers.flatMap(([trigger = '', on]) =>
    on === table && isOwnTrigger(name, trigger) ? [trigger] : [],
  )
  const drop = (trigger: string) => `DROP TRIGGER IF EXISTS ${identifier('trigger', trigger)}`
  const record = (rows: string) =>
    `INSERT INTO ${inbox} (at_us, record) VALUES (${NOW}, JSON_ARRAY(${textSql(table)}, ${rows}))`

  const statements = Object.entries(ROWS).flatMap(([event, rows]) => {
    const trigger = `${name}_${hash}_${event}`
    if (existing.includes(trigger)) return []
    // After a migration has dropped a column, writes go on and clear the cache until the trigger is replaced.
    // They also go on while the inbox is missing, because its repair clears the cache.
    const create = `CREATE TRIGGER ${identifier('trigger', trigger)} AFTER ${event} ON ${quoted} FOR EACH ROW BEGIN
  DECLARE EXIT HANDLER FOR ${UNKNOWN_COLUMN} ${record('NULL')};
  DECLARE EXIT HANDLER FOR ${NO_SUCH_TABLE} BEGIN END;
  ${record(rows.map((row) => `JSON_OBJECT(${columns.map((column) => memberSql(row, column)).join(', ')})`).join(', '))};
END`
    // A renamed table keeps its triggers, so this name may exist.
    return triggers.some(([other]) => other === trigger) ? [drop(trigger), create] : [create]
  })
  // Changes from before the triggers were not recorded.
  if (statements.length > 0) statements.push(record('NULL'))
  return [...statements, ...existing.filter((trigger) => !trigger.includes(hash)).map(drop)]
}

function memberSql(row: string, [name = '', type = '', definition = '']: readonly string[]): string {
  const column = `${row}.${identifier('column', name)}`
  const member = (value: string) => `${textSql(name)}, ${value}`
  // MariaDB would write bits as raw bytes, and keep the leading zeros of ZEROFILL. Neither is JSON.
  if (/^(bit|year)$/.test(type) || definition.endsWith('zerofill')) return member(`${column} + 0`)
  if (/int$|decimal|float|double/.test(type)) return member(column)
  // Columns with different collations cannot be arguments of one function.
  const text = type.includes('binary') ? `LOWER(HEX(${column}))` : column
  return member(`CONCAT(_utf8mb4'', CONVERT(${text} USING utf8mb4))`)
}
