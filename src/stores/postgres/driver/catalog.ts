// Creates and inspects the tables of a feature. Migration tools that drop all tables leave functions alone. So if a
// function of the feature exists without its tables, the tables were lost, and this is not a first installation.
import { type Executor, INSTALL_TIMEOUT_MS } from '../../shared/sql/driver.js'
import type { Condition } from '../../shared/sql/schema.js'
import type { PostgresDriver } from './driver.js'
import { hashed, literal, type PostgresNames } from './names.js'

/** The objects of a feature, by their quoted names. */
export interface Objects {
  readonly tables: readonly string[]
  /** Functions, any of which proves an earlier installation. */
  readonly functions: readonly string[]
  /** A row that one of the tables must have. */
  readonly requiredRow?: { readonly table: string; readonly where: string }
}

export const INSTALL_CALL = { label: 'the creation of the tables', timeoutMs: INSTALL_TIMEOUT_MS }
const MIGRATION_CALL = { label: 'the migration of the tables', timeoutMs: 2_000 }

/** The first statement of an installation. It waits for other installations with this `lock`, and creates the schema. */
export const beginInstallSql = (schema: string, lock: string): string =>
  `do ${literal(`begin
  perform set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended(${literal(lock)}, 0));
  if to_regnamespace(${literal(schema)}) is null then create schema ${schema}; end if;
end`)}`

/**
 * An empty function that proves that the table was once installed. `sql` creates the function if the role may do so.
 */
export function markerOf(schema: string, table: string): { readonly name: string; readonly sql: string } {
  const name = `${schema}.${hashed(table)}_installed`
  const sql = `do ${literal(`begin
  if to_regproc(${literal(name)}) is null then
    create function ${name}() returns void language sql as '-- Lets Holdfast notice that its table was dropped.';
  end if;
exception when insufficient_privilege or duplicate_function or unique_violation then null;
end`)}`
  return { name, sql }
}

/** Queries the catalogs, which gives one snapshot. `to_regclass` could see half of a concurrent installation. */
export async function existing(executor: Executor, { tables, functions }: Objects): Promise<string[]> {
  const exists = (catalog: string, prefix: string) => (name: string) =>
    `(exists (select from pg_${catalog} join pg_namespace n on n.oid = ${prefix}namespace
      where nspname = (parse_ident(${literal(name)}))[1]::name and ${prefix}name = (parse_ident(${literal(name)}))[2]::name))::int`
  const checks = [...tables.map(exists('class', 'rel')), ...functions.map(exists('proc', 'pro'))]
  const { rows } = await executor.query(`select concat(${checks.join(', ')}) as found`)
  return [...tables, ...functions].filter((_, i) => String(rows[0]?.[0])[i] === '1')
}

export async function inspectTables(executor: Executor, objects: Objects): Promise<Condition> {
  const found = await existing(executor, objects)
  const missing = objects.tables.filter((table) => !found.includes(table))
  const { table = '', where } = objects.requiredRow ?? {}
  if (found.includes(table) && (await executor.query(`select 1 from ${table} where ${where}`)).rows.length === 0) {
    missing.push(table)
  }
  return { missing, wasInstalled: found.length > 0 }
}

/**
 * Returns a function that runs `sql` in the background at its first call, to update tables of an earlier version. The
 * tables must work without this SQL, and the SQL must not wait for locks. After a failure, the next process tries
 * again.
 */
export function migrateOnce(driver: PostgresDriver, sql: string): () => void {
  let hasStarted = false
  return () => {
    if (hasStarted) return
    hasStarted = true
    driver.script(sql, MIGRATION_CALL).catch(() => {})
  }
}

/** The command that prints the SQL of tables with these names. */
export function schemaCommand({ schema, table }: PostgresNames, ...flags: string[]): string {
  const quote = (name: string) => (/^\w+$/.test(name) ? name : `'${name.replaceAll("'", "'\\''")}'`)
  if (schema !== undefined) flags.push('--schema', quote(schema))
  if (table !== undefined) flags.push('--table', quote(table))
  return ['holdfast schema postgres', ...flags].join(' ')
}
