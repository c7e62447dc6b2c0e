// Converts between the two notations of parameters, for ORMs that know only one: `$1` of Postgres, and `?`.
import type { Statement, Value } from './driver.js'

/** A quoted name or text, which stays as it is, or a placeholder. */
const TOKEN = /("[^"]*"|'[^']*'|`[^`]*`)|\$(\d+)|\?/g

/** Replaces each `$n` by `?`, and repeats the values that are used more than once. */
export function withQuestionMarks(statement: Statement): Statement {
  if (statement.values.length === 0) return statement
  const values: Value[] = []
  const text = statement.text.replaceAll(TOKEN, (_token, quoted?: string, number?: string) => {
    if (quoted !== undefined) return quoted
    values.push(statement.values[number === undefined ? values.length : Number(number) - 1] ?? null)
    return '?'
  })
  return { text, values }
}

/** Replaces each `?` by `$n`. */
export function withNumberedParameters({ text, values }: Statement): Statement {
  let count = 0
  return { text: text.replaceAll(TOKEN, (token) => (token === '?' ? `$${++count}` : token)), values }
}
