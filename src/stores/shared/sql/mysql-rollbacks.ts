// MySQL and MariaDB roll a transaction back by themselves after some errors, and then commit each further statement.
// This file recognizes those errors, and the statements that would store something afterwards.
//
// It misses two cases, so applications must still let a database error end the transaction:
// - A SELECT that writes through a stored function does not count as a write.
// - With `innodb_rollback_on_timeout`, a lock timeout rolls back too.

const DEADLOCK_ERRNO = 1213
/** A changed snapshot, a full lock table and a deadlock roll back the whole transaction. */
export const ROLLBACK_ERRNOS: readonly number[] = [1020, 1206, DEADLOCK_ERRNO]

/** Whether the server has rolled back the transaction in which `sql` failed with this error of Prisma's adapter. */
export const hasRolledBack = (sql: string, error: unknown): boolean =>
  // MariaDB reports a deadlock of named locks as 1213 too, and rolls nothing back.
  ROLLBACK_ERRNOS.includes(parseAdapterErrno(error)) && !/\bget_lock\s*\(/i.test(sql)

function parseAdapterErrno(error: unknown): number {
  const { errno, cause } = Object(error)
  // Before 6.14, the adapter has no `originalCode`, and reports a deadlock only by its kind.
  return Number(
    errno ?? cause?.originalCode ?? (cause?.kind === 'TransactionWriteConflict' ? DEADLOCK_ERRNO : cause?.code),
  )
}

/** Spaces, parentheses and comments. The server runs the text of a comment that opens with `/*!` or `/*M!`. */
const BEFORE_KEYWORD = /^(?:[\s(]|\/\*M?!\d*|\/\*[\s\S]*?\*\/|(?:--|#).*)*/
const WRITE_KEYWORD =
  /^(?:insert|update|delete|replace|merge|call|execute|truncate|load|set\s+statement|begin\s+not\s+atomic)\b/i
/**
 * Matches a WITH statement that contains a writing keyword. The lookarounds exclude `FOR UPDATE`, which only locks, and
 * the string functions `INSERT(` and `REPLACE(`.
 */
const WRITING_CTE = /^with\b[\s\S]*\b(?:(?<!\bfor\s+)update|delete|merge|(?:insert|replace)(?!\s*\())\b/i

export function isWriteStatement(sql: string): boolean {
  const statement = sql.replace(BEFORE_KEYWORD, '')
  return WRITE_KEYWORD.test(statement) || WRITING_CTE.test(statement)
}
