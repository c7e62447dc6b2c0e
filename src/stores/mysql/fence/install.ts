// Creates the fence's table and its marker if they are missing, and warns if the table has been dropped.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import { awaitRestore } from '../../shared/sql/restore.js'
import { rethrowWithPrivilegeAdvice, tablesRepairedWarning } from '../../shared/sql/schema.js'
import {
  addIfNotExists,
  createMarkerSql,
  inspectTableAndMarker,
  needsMarker,
  readRestoreActivity,
} from '../driver/catalog.js'
import { toRowValues } from '../driver/client.js'
import { classifyError } from '../driver/failure.js'
import { qualifiedName } from '../driver/names.js'
import { COMMIT_SQL } from '../driver/transaction.js'
import { isSingleConnection } from './connection.js'
import type { Queryable } from './session.js'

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

export async function installFenceTable(
  connection: Queryable,
  { database, table, schema, command }: FenceTable,
  hasSeenTable: boolean,
): Promise<void> {
  const query = async (sql: string) => ({ rows: ((await connection.query(sql))[0] as object[]).map(toRowValues) })
  const createMarker = () => connection.query(addIfNotExists(createMarkerSql(database, table))).catch(() => {})
  // The catalog's functions ignore letter case, and could mistake another table for this one.
  const exists = await query(`SHOW CREATE TABLE ${qualifiedName(database, table)}`).then(
    () => true,
    (error: unknown) => (['missing', 'denied'].includes(classifyError(error)) ? false : Promise.reject(error)),
  )
  if (exists) {
    if (await needsMarker({ query }, database, table)) await createMarker()
    // Without autocommit, MySQL opens a transaction even to read the catalog.
    if (isSingleConnection(connection)) await connection.query(COMMIT_SQL)
    return
  }
  const isLost = async (): Promise<boolean> => {
    const { missing, wasInstalled } = await inspectTableAndMarker({ query }, database, table)
    return missing.length > 0 && (wasInstalled || hasSeenTable)
  }
  const restored = () => awaitRestore(systemClock, () => readRestoreActivity({ query }, database), true)
  const isRepair = (await isLost()) && (await restored().then(isLost))
  await connection.query(schema).catch(rethrowWithPrivilegeAdvice({ ...FENCE, command }, classifyError))
  await createMarker()
  if (isRepair) warn(systemClock, tablesRepairedWarning(FENCE, [table]))
}
