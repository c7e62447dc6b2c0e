// After an upgrade of Holdfast, the database may still have the stored functions of the previous release. This file
// compares them with those in the installation script that this release ships.
import type { Executor } from '../../shared/sql/driver.js'
import { type RoutineDifferences, tokenizeSql } from '../../shared/sql/routines.js'
import { quoteLiteral } from './names.js'

interface FunctionDefinition {
  readonly name: string
  readonly body: string
  /** As in `pg_proc.proconfig`: `enable_seqscan=off`. */
  readonly settings: readonly string[]
}

export interface ShippedFunction extends FunctionDefinition {
  readonly statement: string
}

const IDENTIFIER_PATTERN = String.raw`(?:"(?:[^"]|"")+"|\w+)`
/** Captures the name without its schema, the header up to `as`, the dollar quote (such as `$body$`), and the body. */
const CREATE_FUNCTION_PATTERN = new RegExp(
  String.raw`create or replace function\s+${IDENTIFIER_PATTERN}\.(${IDENTIFIER_PATTERN})(.*?)\sas\s+(\$\w*\$)(.*?)\3`,
  'gs',
)

const unquoteIdentifier = (name: string): string => name.replace(/^"(.*)"$/s, '$1').replaceAll('""', '"')

export function parseFunctions(script: string): ShippedFunction[] {
  return [...script.matchAll(CREATE_FUNCTION_PATTERN)].map(([statement, name = '', header = '', , body = '']) => ({
    statement,
    name: unquoteIdentifier(name),
    body,
    settings: parseSettings(header),
  }))
}

function parseSettings(header: string): string[] {
  const tokens = tokenizeSql(header)
  return tokens.flatMap((token, i) => (token === 'set' ? [`${tokens[i + 1]}=${tokens[i + 3]}`] : []))
}

/** `schema` must be quoted. */
export async function compareFunctions(
  executor: Executor,
  schema: string,
  shipped: readonly ShippedFunction[],
): Promise<RoutineDifferences> {
  if (shipped.length === 0) return { missing: [], changed: [] }
  const names = shipped.map(({ name }) => name)

  // A query for a column that the role may not read would abort the application's transaction.
  const access = await executor.query("select has_column_privilege('pg_proc', 'prosrc', 'select')::text as readable")
  const [hasPrivilege] = access.rows[0] ?? []
  const isReadable = hasPrivilege === 'true'

  const definitionFieldsSql = isReadable ? ", 'body', prosrc, 'settings', coalesce(proconfig, '{}')" : ''
  const { rows } = await executor.query(
    `select json_build_object('name', proname${definitionFieldsSql})::text as definition from pg_proc
    where pronamespace = to_regnamespace(${quoteLiteral(schema)}) and proname in (${names.map(quoteLiteral).join(', ')})`,
  )
  const installed = rows.map(([json]) => JSON.parse(String(json)) as FunctionDefinition)

  const missing = names.filter((name) => !installed.some((definition) => definition.name === name))
  if (!isReadable) return { missing, changed: [], unreadable: installed.map(({ name }) => name) }

  const installedForms = new Set(installed.map(toCanonicalForm))
  const changed = shipped.filter(
    (definition) => !missing.includes(definition.name) && !installedForms.has(toCanonicalForm(definition)),
  )
  return { missing, changed: changed.map(({ name }) => name) }
}

/** Ignores `search_path`, which administrators may pin, because the functions name the schema of each object. */
function toCanonicalForm({ name, body, settings }: FunctionDefinition): string {
  const relevantSettings = settings.filter((setting) => !setting.startsWith('search_path='))
  return JSON.stringify([name, relevantSettings.sort(), tokenizeSql(body)])
}
