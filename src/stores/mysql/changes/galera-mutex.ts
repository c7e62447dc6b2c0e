// Lets one process at a time change the triggers in a Galera cluster. MariaDB locks a trigger's name before it orders
// the statement in the cluster. If another node sends a statement for the same name meanwhile, the two wait for each
// other, and the node applies nothing more until it is restarted.
//
// Galera has no lock for all nodes, but only one of two inserts of a row commits. So the turn is a row of the log,
// which followers never read because its number is negative.
import { StoreError } from '../../../core/errors.js'
import { systemRandom } from '../../../core/random.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { MysqlResult } from '../driver/client.js'
import { detectMultiPrimary, readClusterVariables } from '../driver/multi-primary.js'
import { NOW_US_SQL, quoteLiteral } from '../driver/names.js'

/** After this time, the process that took the turn has probably died. */
const TURN_US = 60_000_000

export class TurnTakenError extends StoreError {
  override name = 'TurnTakenError'
  constructor() {
    super('another process is changing the triggers on this Galera cluster: try again in a minute', { outcome: 'none' })
  }
}

/** Runs `change`. On Galera, rejects with `TurnTakenError` instead while another process has the turn. */
export async function withGaleraMutex(
  { query }: Executor<MysqlResult>,
  log: string,
  change: () => Promise<void>,
): Promise<void> {
  const variables = await readClusterVariables(async (sql) => (await query(sql)).rows)
  if (detectMultiPrimary(variables) !== 'Galera') return change()
  const claim = quoteLiteral(systemRandom.claim())
  await query(`DELETE FROM ${log} WHERE number = -1 AND at_us < ${NOW_US_SQL} - ${TURN_US}`)
  const { affectedRows: changed } = await query(`INSERT IGNORE INTO ${log} VALUES (-1, ${NOW_US_SQL}, ${claim})`)
  if (changed === 0) throw new TurnTakenError()
  try {
    await change()
  } finally {
    await query(`DELETE FROM ${log} WHERE number = -1 AND records = ${claim}`).catch(() => {}) // the turn also expires
  }
}
