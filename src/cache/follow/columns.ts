// The `columns` option of `postgresChanges` and `mysqlChanges`, which limits the columns that are copied into the
// change log, as in `{ users: ['id', 'email'] }`.
import { InvalidArgumentError } from '../../core/errors.js'
import { isPlainObject } from '../../core/options.js'

export type ColumnsOption = Readonly<Record<string, readonly string[]>>

export function checkColumns(columns: ColumnsOption): void {
  const isColumnList = (list: unknown): boolean =>
    Array.isArray(list) && list.length > 0 && list.every((name) => typeof name === 'string')
  if (
    typeof columns === 'object' &&
    columns !== null &&
    isPlainObject(columns) &&
    Object.values(columns).every(isColumnList)
  )
    return

  throw new InvalidArgumentError(
    'columns',
    columns,
    "must have an array of column names for each table, such as { users: ['id'] }",
  )
}

export function columnsByTable(
  columns: ColumnsOption,
  handledTables: readonly string[],
): ReadonlyMap<string, readonly string[]> {
  const unhandledTable = Object.keys(columns).find((table) => !handledTables.includes(table))
  if (unhandledTable !== undefined)
    throw new InvalidArgumentError(
      'columns',
      columns,
      `lists the table ${unhandledTable}, which has no handler: add a handler, or remove the table`,
    )

  return new Map(Object.entries(columns).map(([table, list]) => [table, [...new Set(list)].sort()]))
}

/**
 * Two versions of the application may run at once, and choose different columns. If every repair installed its own
 * choice, they would keep replacing each other's trigger. So a process does that only at its start. A later repair adds
 * its columns to those that the installed trigger records. Undefined stands for whole rows.
 */
export const addRecordedColumns = (
  chosen: readonly string[] | undefined,
  recorded: readonly string[],
): readonly string[] | undefined => chosen && [...new Set([...chosen, ...recorded])].sort()

export function checkColumnsExist(table: string, wanted: readonly string[] = [], existing: readonly string[]): void {
  const missingColumn = wanted.find((column) => !existing.includes(column))
  if (missingColumn === undefined) return
  throw new InvalidArgumentError(
    'columns',
    missingColumn,
    `must be columns of the table ${table}: ${existing.join(', ')}`,
  )
}
