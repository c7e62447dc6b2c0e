// The parts of statements that lock rows of the fence's table by their primary key, and no others.

/**
 * Joins the rows whose resource is in the column `k` of the query `keys`. The join forces a lookup of each key. With
 * `IN (…)`, the server scans a small table and locks all its rows.
 */
export const rowsByKeySql = (table: string, keys: string): string =>
  `(${keys}) AS asked STRAIGHT_JOIN ${table} FORCE INDEX (PRIMARY) ON resource = k`

export const keyListSql = (keys: readonly string[]): string =>
  keys.map((key) => `SELECT CAST(${key} AS BINARY) AS k`).join(' UNION ALL ')

/**
 * A query for `rowsByKeySql`, with one parameter from `encodeKeysParameter`. Its text is the same for any keys. Some
 * ORMs prepare each text, and the server limits the number of prepared statements of all its clients together.
 */
export const KEYS_FROM_JSON_SQL = `SELECT UNHEX(hex) AS k FROM JSON_TABLE(CONVERT(UNHEX(?) USING utf8mb4), '$[*]'
  COLUMNS (hex VARCHAR(1024) CHARACTER SET ascii PATH '$')) AS listed`

export const toHex = (key: string | Uint8Array): string => Buffer.from(key).toString('hex')

/** The JSON travels as hex digits too. mysql2 would escape its quotes, which fails with NO_BACKSLASH_ESCAPES. */
export const encodeKeysParameter = (keysInHex: readonly string[]): string => toHex(JSON.stringify(keysInHex))

/** Deletes the rows of `rowsByKeySql`. `sql_safe_updates` would reject the join, although it uses the key. */
export function deleteByKeySql(table: string, keys: string, isMariadb: boolean): string {
  const deleteClause = isMariadb
    ? 'SET STATEMENT sql_safe_updates=0 FOR DELETE'
    : 'DELETE /*+ SET_VAR(sql_safe_updates=0) */'
  return `${deleteClause} ${table} FROM ${rowsByKeySql(table, keys)}`
}
