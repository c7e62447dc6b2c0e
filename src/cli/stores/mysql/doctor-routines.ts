// `doctor` for the procedures of the leases: compares them with the shipped ones.
import { shellQuote } from '../../../core/shell.js'
import { schemaCommand } from '../../../stores/mysql/driver/catalog.js'
import { toText } from '../../../stores/mysql/driver/client.js'
import { buildNames, type MysqlNames, type StoreNames } from '../../../stores/mysql/driver/names.js'
import { compareProcedures, readStoredBody } from '../../../stores/mysql/driver/routines.js'
import { installationSql } from '../../../stores/mysql/leases/schema.js'
import type { Executor } from '../../../stores/shared/sql/driver.js'
import { type Finding, warning } from '../../doctor/finding.js'
import { routinesFinding } from '../sql-doctor.js'

export async function proceduresFinding(
  catalog: Executor,
  given: MysqlNames,
  client: 'mysql' | 'mariadb',
): Promise<Finding> {
  const { table } = buildNames(given)
  const database = given.database ?? toText((await catalog.query('SELECT DATABASE()')).rows[0]?.[0])
  // The bodies name the database only if the store that created them had the option `database`.
  const shipped = [{ table }, { table, database }].flatMap((names) => installationSql(names))
  const remedy = `Updating recreates each procedure, which drops its grants and can briefly fail calls. During low traffic, as an administrator, run: ${schemaCommand(given)} | ${client} ${shellQuote(database)}`
  const result = routinesFinding('routines', await compareProcedures(catalog, database, shipped), remedy)
  if (result.level === 'ok' || !(await ignoresReadOnly(catalog, buildNames({ table, database })))) return result

  const risk =
    'the installed procedures override transaction_read_only and let an administrator acquire on a read-only server, so a lock can have two holders after a failover'
  return { ...result, touches: ['G1'], ...warning(`${risk}. ${remedy}`) }
}

/** Before Holdfast 2.0, the procedures did not test `read_only`. False if this user may not read them. */
async function ignoresReadOnly(catalog: Executor, { procedureName }: StoreNames): Promise<boolean> {
  for (const name of ['acquire', 'renew']) {
    const body = await readStoredBody(catalog, procedureName(name))
    if (body?.includes('read_only') === false) return true
  }
  return false
}
