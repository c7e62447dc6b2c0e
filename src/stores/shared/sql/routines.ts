// Compares stored functions and procedures with the shipped ones. Clients and migration tools strip comments and change
// line endings on the way to the server, so only the tokens count.

/** A comment, a quoted string or name, a word, or any other character. */
const TOKEN = /--[^\r\n]*|\/\*[\s\S]*?\*\/|'(?:[^']|'')*'|"(?:[^"]|"")*"|`(?:[^`]|``)*`|\w+|\S/g

export function tokenizeSql(sql: string): string[] {
  const tokens = sql.replaceAll('\r\n', '\n').match(TOKEN) ?? []
  return tokens.filter((token) => !token.startsWith('--') && !token.startsWith('/*'))
}

/** The names of the shipped routines that the database does not have in their shipped form. */
export interface RoutineDifferences {
  readonly missing: readonly string[]
  readonly changed: readonly string[]
  /** The routines whose text this role may not read. They count as unchanged. */
  readonly unreadable?: readonly string[]
}
