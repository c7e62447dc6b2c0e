// The option `columns` of `postgresChanges` and `mysqlChanges`.
import { InvalidArgumentError } from '../../core/errors.js'
import { isPlainObject } from '../../core/options.js'

export type ColumnsOption = Readonly<Record<string, readonly string[]>>

export function checkColumns(columns: ColumnsOption): void {
  const isList = (list: unknown): boolean =>
    Array.isArray(list) && list.length > 0 && list.every((name) => typeof name === 'string')
  if (typeof columns === 'object' && columns !== null && isPlainObject(columns) && Object.values(columns).every(isList))
    return
  throw new InvalidArgumentError(
    'columns',
    columns,
    "must have an array of column names for each table, such as { users: ['id'] }",
  )
}

/** Returns the sorted column names for each table that `columns` lists. */
export function columnsByTable(
  columns: ColumnsOption,
  tables: readonly string[],
): ReadonlyMap<string, readonly string[]> {
  const other = Object.keys(columns).find((table) => !tables.includes(table))
  if (other !== undefined)
    throw new InvalidArgumentError(
      'columns',
      columns,
      `lists the table ${other}, which has no handler: add a handler, or remove the table`,
    )
  return new Map(Object.entries(columns).map(([table, list]) => [table, [...new Set(list)].sort()]))
}

export function checkColumnsExist(table: string, wanted: readonly string[] = [], existing: readonly string[]): void {
  const unknown = wanted.find((column) => !existing.includes(column))
  if (unknown === undefined) return
  throw new InvalidArgumentError('columns', unknown, `must be columns of the table ${table}: ${existing.join(', ')}`)
}
