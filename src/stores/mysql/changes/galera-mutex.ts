// Lets one process at a time change the triggers in a Galera cluster. MariaDB locks a trigger's name before it orders
// the statement in the cluster. If another node sends a statement for the same name meanwhile, the two wait for each
// other, and the node applies nothing more until it is restarted.
//
// Galera has no cluster-wide lock, but only one of two inserts of the same row commits. So the mutex is row -1 of the
// change log's table. Caches never read that row, because its number is negative.
import { StoreError } from '../../../core/errors.js'
import { systemRandom } from '../../../core/random.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { MysqlResult } from '../driver/client.js'
import { detectMultiPrimary, readClusterVariables } from '../driver/multi-primary.js'
import { NOW_US_SQL, quoteLiteral } from '../driver/names.js'

/** After this time, the process that took the mutex has probably died. */
const MUTEX_TTL_US = 60_000_000

export class TurnTakenError extends StoreError {
  override name = 'TurnTakenError'
  constructor() {
    super('another process is changing the triggers on this Galera cluster: try again in a minute', { outcome: 'none' })
  }
}

export async function withGaleraMutex(
  { query }: Executor<MysqlResult>,
  logTable: string,
  changeTriggers: () => Promise<void>,
): Promise<void> {
  const variables = await readClusterVariables(async (sql) => (await query(sql)).rows)
  if (detectMultiPrimary(variables) !== 'Galera') return changeTriggers()

  const ownerId = quoteLiteral(systemRandom.claim())
  await query(`DELETE FROM ${logTable} WHERE number = -1 AND at_us < ${NOW_US_SQL} - ${MUTEX_TTL_US}`)
  const { affectedRows } = await query(`INSERT IGNORE INTO ${logTable} VALUES (-1, ${NOW_US_SQL}, ${ownerId})`)
  if (affectedRows === 0) throw new TurnTakenError()

  try {
    await changeTriggers()
  } finally {
    // A failure is harmless, because the mutex also expires.
    await query(`DELETE FROM ${logTable} WHERE number = -1 AND records = ${ownerId}`).catch(() => {})
  }
}
