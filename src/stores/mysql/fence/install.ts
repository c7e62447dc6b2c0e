// Creates the fence's table and its marker if they are missing, and warns if the table has been dropped.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import { awaitRestore } from '../../shared/sql/restore.js'
import { explainDenied, repairTrouble } from '../../shared/sql/schema.js'
import { activity, ifNotExists, inspectMarked, markerSql, needsMarker } from '../driver/catalog.js'
import { cellsOf } from '../driver/client.js'
import { classify } from '../driver/failure.js'
import { qualified } from '../driver/names.js'
import { COMMIT } from '../driver/transaction.js'
import { isOneConnection } from './connection.js'
import type { Connection } from './session.js'

interface FenceTable {
  readonly database: string | undefined
  readonly table: string
  /** The SQL that creates the table, and the shell command that prints it. */
  readonly schema: string
  readonly command: string
}

const FENCE = {
  name: "the fence's table",
  loss: 'The admitted tokens were lost, so a stale holder can write until a newer holder writes',
}

export async function installTable(
  connection: Connection,
  { database, table, schema, command }: FenceTable,
  hasSeenTable: boolean,
): Promise<void> {
  const query = async (sql: string) => ({ rows: ((await connection.query(sql))[0] as object[]).map(cellsOf) })
  const createMarker = () => connection.query(ifNotExists(markerSql(database, table))).catch(() => {})
  // The catalog's functions ignore letter case, and could mistake another table for this one.
  const exists = await query(`SHOW CREATE TABLE ${qualified(database, table)}`).then(
    () => true,
    (error: unknown) => (['missing', 'denied'].includes(classify(error)) ? false : Promise.reject(error)),
  )
  if (exists) {
    if (await needsMarker({ query }, database, table)) await createMarker()
    // Without autocommit, MySQL opens a transaction even to read the catalog.
    if (isOneConnection(connection)) await connection.query(COMMIT)
    return
  }
  const isLost = async (): Promise<boolean> => {
    const { missing, wasInstalled } = await inspectMarked({ query }, database, table)
    return missing.length > 0 && (wasInstalled || hasSeenTable)
  }
  const restored = () => awaitRestore(systemClock, () => activity({ query }, database), true)
  const isRepair = (await isLost()) && (await restored().then(isLost))
  await connection.query(schema).catch(explainDenied({ ...FENCE, command }, classify))
  await createMarker()
  if (isRepair) warn(systemClock, repairTrouble(FENCE, [table]))
}
