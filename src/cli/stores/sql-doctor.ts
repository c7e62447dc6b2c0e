// The check for missing tables, which `holdfast doctor` uses for both Postgres and MySQL.
import type { Driver, Executor } from '../../stores/shared/sql/driver.js'
import type { Condition } from '../../stores/shared/sql/schema.js'
import { type Finding, finding, problem } from '../doctor/finding.js'

/** Runs statements directly on the driver. Going through the store would recreate missing tables. */
export const catalogOf = (driver: Driver, label = 'a check of the tables'): Executor => ({
  query: (text, values = []) => driver.run({ text, values }, { label }),
})

/** Reports the tables that were installed once, and have been dropped or emptied since. */
export function tablesFinding(leases: Condition, others: readonly Condition[], advice: string): Finding {
  const lost = [leases, ...others].flatMap(({ missing, wasInstalled }) => (wasInstalled ? missing : []))
  if (lost.length === 0) return finding('tables', leases.wasInstalled ? 'none missing' : 'not created yet')
  return finding('tables', `dropped or emptied: ${lost.join(', ')}`, ['G1', 'G2'], problem(advice))
}
