// Compares the procedures in the database with those that a feature's installation creates.
import type { Executor } from '../../shared/sql/driver.js'
import { type RoutineDifferences, tokenizeSql } from '../../shared/sql/routines.js'
import type { SchemaUpdateResult } from '../../shared/sql/schema.js'
import { listObjectNames } from './catalog.js'
import { toText } from './client.js'
import { classifyError } from './failure.js'
import { qualifiedName } from './names.js'

interface Procedure {
  readonly name: string
  readonly body: string
}

function proceduresIn(statements: readonly string[]): Procedure[] {
  return statements.map(tokenizeSql).flatMap((tokens) => {
    if (tokens[0] !== 'CREATE' || tokens[1] !== 'PROCEDURE') return []
    const quotedName = tokens[tokens.indexOf('(') - 1] ?? ''
    return [{ name: quotedName.slice(1, -1).replaceAll('``', '`'), body: bodyOf(tokens) }]
  })
}

/** The server rewrites the text before the first BEGIN, and keeps the rest. */
const bodyOf = (tokens: readonly string[]): string => tokens.slice(tokens.indexOf('BEGIN')).join(' ')

/** MySQL stores a versioned comment as the code inside it. For MariaDB, it stays a comment. */
const withVersionedCode = (sql: string): string => sql.replaceAll(/\/\*!\d*(.*?)\*\//gs, '$1')

async function missingAmong(executor: Executor, database: string | undefined, names: string[]): Promise<string[]> {
  const existing = await listObjectNames(executor, 'routines', database, '')
  // Procedure names ignore case, so two stores whose table names differ only in case share their leases.
  return names.filter((name) => !existing.includes(name.toLowerCase()))
}

/**
 * Implements `Schema.update` for the procedures that `statements` create. It replaces none: dropping a procedure loses
 * its grants, and makes calls fail until it exists again.
 */
export async function checkProcedures(
  executor: Executor,
  database: string | undefined,
  statements: readonly string[],
): Promise<SchemaUpdateResult> {
  const names = proceduresIn(statements).map(({ name }) => name)
  return (await missingAmong(executor, database, names)).length > 0 ? 'incomplete' : 'usable'
}

/** If `statements` define a procedure in several ways, each of them counts as unchanged. */
export async function compareProcedures(
  executor: Executor,
  database: string | undefined,
  statements: readonly string[],
): Promise<RoutineDifferences> {
  const shipped = proceduresIn([...statements, ...statements.map(withVersionedCode)])
  const names = [...new Set(shipped.map(({ name }) => name))]
  const missing = await missingAmong(executor, database, names)
  const changed: string[] = []
  const unreadable: string[] = []
  for (const name of names.filter((one) => !missing.includes(one))) {
    const body = await storedBody(executor, qualifiedName(database, name))
    if (body === undefined) unreadable.push(name)
    else if (!shipped.some((one) => one.name === name && one.body === body)) changed.push(name)
  }
  return { missing, changed, unreadable }
}

/** Returns undefined if this user may not read the body. The text in information_schema has altered literals. */
async function storedBody({ query }: Executor, procedure: string): Promise<string | undefined> {
  try {
    const [[, , statement] = []] = (await query(`SHOW CREATE PROCEDURE ${procedure}`)).rows
    return statement ? bodyOf(tokenizeSql(toText(statement))) : undefined
  } catch (error) {
    if (classifyError(error) === 'denied' || classifyError(error) === 'missing') return undefined
    throw error
  }
}
