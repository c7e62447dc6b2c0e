// Compares the functions in the database with those that a feature's installation script creates.
import type { Executor } from '../../shared/sql/driver.js'
import { type RoutineDifferences, tokenizeSql } from '../../shared/sql/routines.js'
import { quoteLiteral } from './names.js'

interface Definition {
  readonly name: string
  readonly body: string
  /** As in `pg_proc.proconfig`: `enable_seqscan=off`. */
  readonly settings: readonly string[]
}

export interface ShippedFunction extends Definition {
  readonly statement: string
}

const NAME = String.raw`(?:"(?:[^"]|"")+"|\w+)`
/** The groups are the function's name, its header, the dollar quote, and its body. */
const CREATE_FUNCTION = new RegExp(
  String.raw`create or replace function\s+${NAME}\.(${NAME})(.*?)\sas\s+(\$\w*\$)(.*?)\3`,
  'gs',
)

export function parseFunctions(script: string): ShippedFunction[] {
  return [...script.matchAll(CREATE_FUNCTION)].map(([statement, name = '', header = '', , body = '']) => ({
    statement,
    name: name.replace(/^"(.*)"$/s, '$1').replaceAll('""', '"'),
    body,
    settings: settingsIn(header),
  }))
}

/** Reads the clauses of the form `set name = value`. */
function settingsIn(header: string): string[] {
  const tokens = tokenizeSql(header)
  return tokens.flatMap((token, i) => (token === 'set' ? [`${tokens[i + 1]}=${tokens[i + 3]}`] : []))
}

/** `schema` is quoted. */
export async function compareFunctions(
  executor: Executor,
  schema: string,
  shipped: readonly ShippedFunction[],
): Promise<RoutineDifferences> {
  if (shipped.length === 0) return { missing: [], changed: [] }
  const names = shipped.map(({ name }) => name)
  // A query for a column that the role may not read would abort the application's transaction.
  const access = await executor.query("select has_column_privilege('pg_proc', 'prosrc', 'select')::text as readable")
  const isReadable = access.rows[0]?.[0] === 'true'
  const definition = isReadable ? ", 'body', prosrc, 'settings', coalesce(proconfig, '{}')" : ''
  const { rows } = await executor.query(
    `select json_build_object('name', proname${definition})::text as definition from pg_proc
    where pronamespace = to_regnamespace(${quoteLiteral(schema)}) and proname in (${names.map(quoteLiteral).join(', ')})`,
  )
  const stored = rows.map(([json]) => JSON.parse(String(json)) as Definition)
  const missing = names.filter((name) => !stored.some((one) => one.name === name))
  if (!isReadable) return { missing, changed: [], unreadable: stored.map(({ name }) => name) }
  const storedForms = new Set(stored.map(comparable))
  const changed = shipped.filter((one) => !missing.includes(one.name) && !storedForms.has(comparable(one)))
  return { missing, changed: changed.map(({ name }) => name) }
}

/** Administrators may pin `search_path`. That changes nothing, since the functions name the schema of each object. */
function comparable({ name, body, settings }: Definition): string {
  const relevant = settings.filter((setting) => !setting.startsWith('search_path='))
  return JSON.stringify([name, relevant.sort(), tokenizeSql(body)])
}
