// Brings a feature whose tables exist up to date: its functions, its marker, and its protection from HTTP APIs. If all
// are current, only the catalog is read. A missing privilege raises no error, which would abort a transaction.
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { Updated } from '../../shared/sql/schema.js'
import { existing } from './catalog.js'
import { compareFunctions, functionsIn } from './functions.js'
import { denyApiRolesSql, openTables } from './http-api.js'
import { literal } from './names.js'

/** The objects of a feature as this version ships them. All names are quoted. */
export interface Shipped {
  readonly schema: string
  /** The lock of the feature's `beginInstallSql`. */
  readonly lock: string
  readonly tables: readonly string[]
  /** The installation script, if it has functions. */
  readonly script?: string
  readonly marker?: { readonly name: string; readonly sql: string }
  /** The command that prints the installation script. */
  readonly command: string
}

/** Implements `Schema.update`. */
export async function updateObjects(clock: Clock, executor: Executor, shipped: Shipped): Promise<Updated> {
  const { schema, lock, tables, script = '', marker } = shipped
  const functions = functionsIn(script)
  const { missing, changed } = await compareFunctions(executor, schema, functions)
  if (missing.length > 0) return 'incomplete'

  if (changed.length > 0) {
    const statements = functions.filter(({ name }) => changed.includes(name)).map(({ statement }) => statement)
    await executor.query(ifAllowedSql(lock, statements.join(';\n')))
    const { changed: left } = await compareFunctions(executor, schema, functions)
    const summary = `this role may not replace the functions ${left.join(', ')}, which differ from the shipped ones, as expected after an upgrade`
    if (left.length > 0) warnOutdated(clock, shipped, left, summary)
  }

  if (marker !== undefined) {
    const found = await existing(executor, { tables, functions: [marker.name] })
    // If the tables are gone too, a restore has just dropped them, and would fail on a marker that exists again.
    if (found.length > 0 && !found.includes(marker.name)) await executor.query(ifAllowedSql(lock, marker.sql))
  }

  if ((await openTables(executor, tables)).length > 0) {
    await executor.query(ifAllowedSql(lock, denyApiRolesSql(tables)))
    const left = await openTables(executor, tables)
    const summary = `could not close ${left.join(', ')} to the roles of the HTTP API, because the tables are locked or belong to another role`
    if (left.length > 0) warnOutdated(clock, shipped, left, summary)
  }
  return 'usable'
}

/** One statement that runs all of `script` under the installation's lock, or none of it if a privilege is missing. */
const ifAllowedSql = (lock: string, script: string): string =>
  `do ${literal(`begin
  perform set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended(${literal(lock)}, 0));
  execute ${literal(script)};
exception when insufficient_privilege then null;
end`)}`

function warnOutdated(clock: Clock, { schema, command }: Shipped, objects: readonly string[], summary: string): void {
  warn(clock, {
    code: 'HOLDFAST_SCHEMA_OUTDATED',
    key: `${schema} ${objects.join()}`,
    summary,
    nextStep: `As their owner, run the SQL that \`${command}\` prints`,
  })
}
