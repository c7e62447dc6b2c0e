// One string can hold several statements: always on Postgres, and on MySQL with `multipleStatements`. This file finds
// a statement in such a script that starts or ends a transaction. It assumes the servers' default rules for backslashes.
import { boundaryOf, PLAIN_START } from './statements.js'

export type ScriptDialect = 'postgres' | 'mysql'

/** The start of a string, a quoted name or a comment. MySQL runs the text of a comment that opens with `/*!`. */
const OPENING: Record<ScriptDialect, RegExp> = {
  postgres: /['"]|--|\/\*|(?<![\w$\x80-\uffff])(?:e'|\$(?!\d)[\w\x80-\uffff]*\$)/gi,
  mysql: /['"`#]|--(?=\s)|\/\*(?!M?!)/g,
}

const BOUNDARY_KEYWORD = /\b(?:begin|start|commit|end|rollback|abort)\b/i
/** The body of a Postgres function in standard SQL is not quoted, and its last statement is followed by `; END`. */
const OPENS_FUNCTION_BODY = /\bbegin\s+atomic\b(?!\s+end\b)/i

/** Whether any statement after the first starts or ends a transaction. */
export function hasLaterBoundary(sql: string, dialect: ScriptDialect): boolean {
  if (!sql.includes(';') || !BOUNDARY_KEYWORD.test(sql)) return false
  const statements = removeQuotedText(sql, dialect).split(';')
  if (dialect === 'mysql') return statements.slice(1).some(isMysqlBoundary)

  let isInFunctionBody = false
  for (const [index, statement] of statements.entries()) {
    if (isInFunctionBody) isInFunctionBody = !/^\s*end\b/i.test(statement)
    else if (index > 0 && boundaryOf(statement) !== undefined) return true
    else isInFunctionBody = OPENS_FUNCTION_BODY.test(statement)
  }
  return false
}

/** On MySQL, BEGIN and END also enclose the blocks of a compound statement. */
const isMysqlBoundary = (statement: string): boolean =>
  /^\s*(?:begin|end)\b/i.test(statement) ? PLAIN_START.test(statement) : boundaryOf(statement) !== undefined

/** Replaces each string, quoted name and comment with a space, because a semicolon in them ends no statement. */
function removeQuotedText(sql: string, dialect: ScriptDialect): string {
  let bareSql = ''
  let position = 0
  for (;;) {
    const opening = findFrom(position, OPENING[dialect], sql)
    if (opening === null) return bareSql + sql.slice(position)
    bareSql += `${sql.slice(position, opening.index)} `
    position = findEnd(sql, opening.index + opening[0].length, opening[0], dialect)
  }
}

/** Returns the position after the text that `opening` has started. */
function findEnd(sql: string, start: number, opening: string, dialect: ScriptDialect): number {
  if (opening === '/*' && dialect === 'postgres') return findEndOfNestedComment(sql, start)
  const hasEscapes = (dialect === 'mysql' ? /^['"]/ : /^e'/i).test(opening)
  if (hasEscapes) return findEndOfEscapedString(sql, start, opening.slice(-1))

  // A doubled quote reads as two adjacent strings, which has the same effect.
  const closing = { '--': '\n', '#': '\n', '/*': '*/' }[opening] ?? opening
  const index = sql.indexOf(closing, start)
  return index === -1 ? sql.length : index + closing.length
}

function findEndOfNestedComment(sql: string, start: number): number {
  let position = start
  for (let depth = 1; depth > 0;) {
    const delimiter = findFrom(position, /\/\*|\*\//g, sql)
    if (delimiter === null) return sql.length
    depth += delimiter[0] === '/*' ? 1 : -1
    position = delimiter.index + 2
  }
  return position
}

function findEndOfEscapedString(sql: string, start: number, quote: string): number {
  for (let position = start; position < sql.length; position++) {
    const isPair = sql[position] === '\\' || (sql[position] === quote && sql[position + 1] === quote)
    if (isPair) position++
    else if (sql[position] === quote) return position + 1
  }
  return sql.length
}

function findFrom(position: number, globalPattern: RegExp, sql: string): RegExpExecArray | null {
  globalPattern.lastIndex = position
  return globalPattern.exec(sql)
}
