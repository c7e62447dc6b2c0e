// Finds the statements that create the missing tables and triggers of a change log. cache/follow/sql-log.ts describes
// the tables. A trigger has to list its columns, so its name contains their hash, and it is replaced when they change.
import { Buffer } from 'node:buffer'
import { createHash } from 'node:crypto'
import { InvalidArgumentError } from '../../../core/errors.js'
import { identifier } from '../driver/names.js'

export const NOW_US = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))"

const ROWS = { insert: ['NEW'], update: ['OLD', 'NEW'], delete: ['OLD'] }
/** Columns of these types could exceed `max_allowed_packet`, and so make the application's write fail. */
const LEFT_OUT = /blob|mediumtext|longtext|json|geom|point|linestring|polygon|vector/
const UNKNOWN_COLUMN = 1054

interface OwnTables {
  readonly name: string
  readonly inbox: string
  readonly log: string
  query(sql: string): Promise<string[][]>
}

/** A literal that means the same under any `sql_mode` and character set. */
export const textSql = (text: string): string => `_utf8mb4 X'${Buffer.from(text).toString('hex')}'`

export async function missingSql(own: OwnTables, tables: readonly string[]): Promise<string[]> {
  const { name, inbox, log, query } = own
  const triggers = (await Promise.all(tables.map((table) => missingTriggers(own, table)))).flat()
  const existing = await query(`SELECT 1 FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_name IN (${textSql(name)}, ${textSql(`${name}_log`)})`)
  if (existing.length === 2 && (await query(`SELECT 1 FROM ${log} WHERE number = 0`)).length === 1) return triggers
  return [
    `CREATE TABLE IF NOT EXISTS ${inbox}
  (id BIGINT AUTO_INCREMENT PRIMARY KEY, at_us BIGINT NOT NULL, record LONGBLOB NOT NULL) ENGINE = InnoDB`,
    `CREATE TABLE IF NOT EXISTS ${log}
  (number BIGINT PRIMARY KEY, at_us BIGINT NOT NULL, records LONGBLOB NOT NULL) ENGINE = InnoDB`,
    `INSERT IGNORE INTO ${log} VALUES (0, ${NOW_US}, '[]')`,
    ...triggers,
  ]
}

async function missingTriggers({ name, inbox, query }: OwnTables, table: string): Promise<string[]> {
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
  const isOwn = (trigger: string) => trigger.replace(/_[0-9a-f]{12}_(insert|update|delete)$/, '/') === `${name}/`
  const existing = triggers.flatMap(([trigger = '', on]) => (on === table && isOwn(trigger) ? [trigger] : []))
  const drop = (trigger: string) => `DROP TRIGGER IF EXISTS ${identifier('trigger', trigger)}`
  const record = (rows: string) =>
    `INSERT INTO ${inbox} (at_us, record) VALUES (${NOW_US}, JSON_ARRAY(${textSql(table)}, ${rows}))`

  const statements = Object.entries(ROWS).flatMap(([event, rows]) => {
    const trigger = `${name}_${hash}_${event}`
    if (existing.includes(trigger)) return []
    // After a migration has dropped a column, writes go on and clear the cache until the trigger is replaced.
    const create = `CREATE TRIGGER ${identifier('trigger', trigger)} AFTER ${event} ON ${quoted} FOR EACH ROW BEGIN
  DECLARE EXIT HANDLER FOR ${UNKNOWN_COLUMN} ${record('NULL')};
  ${record(rows.map((row) => `JSON_OBJECT(${columns.map((column) => memberSql(row, column)).join(', ')})`).join(', '))};
END`
    // A table that was renamed and replaced has taken the trigger's name with it.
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
