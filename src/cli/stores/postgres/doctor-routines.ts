// `doctor` for the functions of the leases and of the fence: compares them with the shipped ones.
import { schemaCommand } from '../../../stores/postgres/driver/catalog.js'
import { compareFunctions, parseFunctions } from '../../../stores/postgres/driver/functions.js'
import type { StoreNames } from '../../../stores/postgres/driver/names.js'
import { postgresFence } from '../../../stores/postgres/index.js'
import { installationSql } from '../../../stores/postgres/leases/schema.js'
import type { Executor } from '../../../stores/shared/sql/driver.js'
import type { TablesStatus } from '../../../stores/shared/sql/schema.js'
import type { Finding } from '../../doctor/finding.js'
import { routinesFinding } from '../sql-doctor.js'
import { omitUndefined } from '../url.js'

const remedy = (install: string, command: string): string =>
  `As their owner, call ${install}, or run: ${command} | psql "$DATABASE_URL"`

export async function routineFindings(catalog: Executor, names: StoreNames, leases: TablesStatus): Promise<Finding[]> {
  const findings: Finding[] = []
  if (leases.wasInstalled) {
    const leaseDiff = await compareFunctions(catalog, names.schema, parseFunctions(installationSql(names)))
    findings.push(routinesFinding('routines', leaseDiff, remedy('store.install()', schemaCommand(names.given))))
  }

  const fenceNames = omitUndefined({ schema: names.given.schema })
  const fenceDiff = await compareFunctions(catalog, names.schema, parseFunctions(postgresFence(fenceNames).schema))
  if (fenceDiff.missing.length === 0) {
    const command = schemaCommand(fenceNames, '--fence')
    findings.push(routinesFinding('routines of the fence', fenceDiff, remedy('fence.install(pool)', command)))
  }
  return findings
}
