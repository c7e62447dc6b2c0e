// Ties a reply to its request. When postgres.js 3 prepares one of the application's queries again, a pipelined statement
// of Holdfast can receive that query's rows, and take them for a grant. Column names would prove nothing, because the
// driver takes them from the statement whose reply it expects.
//
// So the statements that decide about leases and idempotency records return the unique parameter that `routeToPrimary`
// gives them, as an additional column.
import { StoreError } from '../../../core/errors.js'
import type { RowValues, Statement } from '../../shared/sql/driver.js'

/** The additional column. Only `PostgresDriver.run` removes it from the rows. */
export const ECHO_SQL = '(select * from cache_buster) as echo'

/** If the routed statement has `ECHO_SQL`, removes that column, and throws StoreError for a row without it. */
export function verifyAndRemoveEcho(
  { text, values }: Statement,
  rows: readonly RowValues[],
  label: string,
): readonly RowValues[] {
  if (!text.includes(ECHO_SQL)) return rows

  // The echo is found by value, because the application's row transform may move it, such as by omitting nulls.
  const echo = values.at(-1)
  if (!rows.every((row) => row.includes(echo))) throw foreignReplyError(label)
  return rows.map((row) => row.filter((cell) => cell !== echo))
}

const foreignReplyError = (label: string): StoreError =>
  new StoreError(
    `${label} received the rows of another query, which happens when postgres.js 3 prepares a statement again: pass prepare: false to postgres(), or upgrade to postgres.js 4`,
    { outcome: 'unknown' },
  )
