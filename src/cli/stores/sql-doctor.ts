// The checks of tables and routines, which `holdfast doctor` uses for both Postgres and MySQL.
import type { Executor, SqlDriver } from '../../stores/shared/sql/driver.js'
import type { RoutineDifferences } from '../../stores/shared/sql/routines.js'
import type { TablesStatus } from '../../stores/shared/sql/schema.js'
import { type Finding, finding, note, problem } from '../doctor/finding.js'

/** Runs statements directly on the driver. Going through the store would recreate missing tables. */
export const createCatalogExecutor = (driver: SqlDriver, label = 'a check of the tables'): Executor => ({
  query: (text, values = []) => driver.run({ text, values }, { label }),
})

/** Reports the tables that were installed once, and have been dropped or emptied since. */
export function tablesFinding(leases: TablesStatus, others: readonly TablesStatus[], advice: string): Finding {
  const lost = [leases, ...others].flatMap(({ missing, wasInstalled }) => (wasInstalled ? missing : []))
  if (lost.length === 0) return finding('tables', leases.wasInstalled ? 'none missing' : 'not created yet')
  return finding('tables', `dropped or emptied: ${lost.join(', ')}`, ['G1', 'G2'], problem(advice))
}

/** A difference is only a note, because the routines of all released versions work together. */
export function routinesFinding(what: string, differences: RoutineDifferences, remedy: string): Finding {
  const { missing, changed, unreadable = [] } = differences
  const count = missing.length + changed.length
  if (count === 0) return finding(what, unreadable.length > 0 ? 'unknown: permission denied' : 'up to date')
  const lists = [
    ...(changed.length > 0 ? [`different from this CLI's version: ${changed.join(', ')}`] : []),
    ...(missing.length > 0 ? [`not installed: ${missing.join(', ')}`] : []),
  ]
  const advice = `${lists.join('; ')}. This is expected after upgrading Holdfast. ${remedy}`
  return finding(what, `${count} to update`, [], note(advice))
}
