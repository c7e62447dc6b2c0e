// Extracts the changed rows from a change data capture message, which has one of these forms:
//
//   plain      { table, row }
//   Canal      { database, table, type: 'UPDATE', isDdl, data: [newRow], old: [oldValues] }
//   Debezium   { source: { db, table }, op: 'u', before, after }, alone or wrapped in { schema, payload }
//
// An update yields both the old and the new row, because a cache key may depend on a changed column. A null row means
// that any row of the table may have changed.
import { InvalidArgumentError } from '../../core/errors.js'
import { type ConnectSchemaField, parseDebeziumRows } from './debezium.js'
import { parseJsonExactly } from './exact-json.js'
import type { ChangedRow, RowChange } from './types.js'

/** Canal's message types for statements that can change any row. Such a message lists no rows. ERASE is DROP TABLE. */
const CANAL_WHOLE_TABLE_TYPES = ['TRUNCATE', 'ERASE', 'RENAME', 'ALTER']
const decoder = new TextDecoder()

export function parseChangeMessage(message: unknown, schema?: ConnectSchemaField): RowChange[] {
  if (message === null) return [] // Debezium sends this tombstone after each delete
  if (message instanceof Uint8Array) return parseChangeMessage(decoder.decode(message))
  if (typeof message === 'string') return message.trim() === '' ? [] : parseChangeMessage(parseJsonExactly(message))
  if (Array.isArray(message)) return message.flatMap((item) => parseChangeMessage(item))

  if (typeof message === 'object') {
    const { table, row, source, payload } = message as ChangedRow
    if (typeof table === 'string' && typeof row === 'object') return [{ table, row }]
    if ('isDdl' in message) return parseCanalMessage(message)
    if ('op' in message && typeof source === 'object') return parseDebeziumMessage(message, schema)
    if (payload !== undefined) return parseChangeMessage(payload, (message as ChangedRow).schema)
    // Debezium's heartbeats, transaction boundaries and schema changes have no rows.
    if (Object.keys(message).join() === 'ts_ms' || 'event_count' in message || 'ddl' in message) return []
  }

  throw new InvalidArgumentError('message', message, 'must be { table, row }, or the JSON of Canal or Debezium')
}

function parseCanalMessage({ database, table, type, data, old }: ChangedRow): RowChange[] {
  if (CANAL_WHOLE_TABLE_TYPES.includes(type)) return toRowChanges(database, table, [null])
  if (type === 'UPDATE' && !old)
    return toChangesWithoutOldRow(database, table, data ?? [], 'set binlog_row_image = FULL')

  const rows = (data ?? []).flatMap((row: ChangedRow, i: number) => {
    if (!old?.[i]) return [row]
    const oldRow = { ...row, ...old[i] } // `old` has only the columns that have changed
    return [oldRow, row]
  })
  return toRowChanges(database, table, rows)
}

/** Debezium's `op` is 't' for a truncate, 'u' for an update and 'd' for a delete. */
function parseDebeziumMessage(message: ChangedRow, schema: ConnectSchemaField | undefined): RowChange[] {
  const { source, op } = message
  const database = source.schema ?? source.db
  const table = source.table ?? source.collection
  if (op === 't') return toRowChanges(database, table, [null])

  const [oldRow, newRow] = parseDebeziumRows(message, schema)
  const isPostgres = source.connector === 'postgresql'
  const newRows = newRow === undefined ? [] : [newRow]
  const isOldRowPartial = isPostgres && Object.keys(newRow ?? {}).some((column) => !Object.hasOwn(oldRow ?? {}, column))
  const needsOldRow = op === 'u' || op === 'd'
  if (needsOldRow && (oldRow === undefined || isOldRowPartial)) {
    const advice = 'set REPLICA IDENTITY FULL in Postgres, or capture pre-images in MongoDB'
    return toChangesWithoutOldRow(database, table, newRows, advice)
  }

  const oldRowChanges = toRowChanges(database, table, oldRow === undefined ? [] : [oldRow])
  const newRowChanges = toRowChanges(database, table, newRows)
  if (!isPostgres) return [...oldRowChanges, ...newRowChanges]

  // Postgres may send only the primary key of a deleted row, and Debezium then fills the other columns with
  // placeholders such as null, 0 or ''. `oldRowOf` lets handler-runner.ts notice when a handler reads one.
  const withOperation = oldRowChanges.map(
    (change): RowChange => ({ ...change, oldRowOf: op === 'd' ? 'delete' : 'update' }),
  )
  return [...withOperation, ...newRowChanges]
}

const toChangesWithoutOldRow = (
  database: string,
  table: string,
  rows: readonly ChangedRow[],
  advice: string,
): RowChange[] =>
  toRowChanges(database, table, rows.length === 0 ? [null] : rows).map((change) => ({
    ...change,
    withoutOldRow: advice,
  }))

/** Returns each row twice, because its handler can be registered as `users` or as `shop.users`. */
const toRowChanges = (database: string, table: string, rows: readonly (ChangedRow | null)[]): RowChange[] =>
  rows.flatMap((row) => [table, `${database}.${table}`].map((name) => ({ table: name, row })))
