// Reads the rows out of change messages: plain ones, Canal's flat JSON, and Debezium's JSON with or without a schema.
import { InvalidArgumentError } from '../../core/errors.js'
import { type ConnectSchemaField, parseDebeziumRows } from './debezium.js'
import { parseJsonExactly } from './exact-json.js'
import type { ChangedRow, RowChange } from './types.js'

/** Canal's message types for statements that can change any row. Such a message lists no rows. ERASE is DROP TABLE. */
const CANAL_CLEARS = ['TRUNCATE', 'ERASE', 'RENAME', 'ALTER']
const decoder = new TextDecoder()

/**
 * Returns the changed rows in a message. A handler can be registered as `users` or as `shop.users`. So each row from
 * Canal or Debezium is returned twice, once under each form of the table's name.
 */
export function parseChangeMessage(message: unknown, schema?: ConnectSchemaField): RowChange[] {
  if (message === null) return [] // Debezium sends this tombstone after each delete
  if (message instanceof Uint8Array) return parseChangeMessage(decoder.decode(message))
  if (typeof message === 'string') return message.trim() === '' ? [] : parseChangeMessage(parseJsonExactly(message))
  if (Array.isArray(message)) return message.flatMap((one) => parseChangeMessage(one))
  if (typeof message === 'object') {
    const { table, row, source, payload } = message as ChangedRow
    if (typeof table === 'string' && typeof row === 'object') return [{ table, row }]
    if ('isDdl' in message) return fromCanal(message)
    if ('op' in message && typeof source === 'object') return fromDebezium(message, schema)
    if (payload !== undefined) return parseChangeMessage(payload, (message as ChangedRow).schema)
    // Debezium's heartbeats, transaction boundaries and schema changes have no rows.
    if (Object.keys(message).join() === 'ts_ms' || 'event_count' in message || 'ddl' in message) return []
  }
  throw new InvalidArgumentError('message', message, 'must be { table, row }, or the JSON of Canal or Debezium')
}

function fromCanal({ database, table, type, data, old }: ChangedRow): RowChange[] {
  if (CANAL_CLEARS.includes(type)) return named(database, table, [null])
  if (type === 'UPDATE' && !old) return withoutOldRow(database, table, data ?? [], 'set binlog_row_image = FULL')
  // `old` has only the columns that have changed.
  const rows = (data ?? []).flatMap((row: ChangedRow, i: number) => (old?.[i] ? [{ ...row, ...old[i] }, row] : [row]))
  return named(database, table, rows)
}

function fromDebezium(message: ChangedRow, schema: ConnectSchemaField | undefined): RowChange[] {
  const { source, op } = message
  const [database, table] = [source.schema ?? source.db, source.table ?? source.collection]
  if (op === 't') return named(database, table, [null])
  const [before, after] = parseDebeziumRows(message, schema)
  const isPostgres = source.connector === 'postgresql'
  const newRows = after === undefined ? [] : [after]
  const isPartial = isPostgres && Object.keys(after ?? {}).some((column) => !Object.hasOwn(before ?? {}, column))
  if ((op === 'u' || op === 'd') && (before === undefined || isPartial)) {
    const advice = 'set REPLICA IDENTITY FULL in Postgres, or capture pre-images in MongoDB'
    return withoutOldRow(database, table, newRows, advice)
  }
  const oldRows = named(database, table, before === undefined ? [] : [before])
  const marked = oldRows.map((change): RowChange => ({ ...change, oldRowOf: op === 'd' ? 'delete' : 'update' }))
  return [...(isPostgres ? marked : oldRows), ...named(database, table, newRows)]
}

const withoutOldRow = (database: string, table: string, rows: readonly ChangedRow[], advice: string): RowChange[] =>
  named(database, table, rows.length === 0 ? [null] : rows).map((change) => ({ ...change, withoutOldRow: advice }))

const named = (database: string, table: string, rows: readonly (ChangedRow | null)[]): RowChange[] =>
  rows.flatMap((row) => [table, `${database}.${table}`].map((name) => ({ table: name, row })))
