// Detects a multi-primary cluster: Galera, or Group Replication (`group`) in multi-primary mode. There, a row lock
// protects nothing on another node, because the nodes compare only what their transactions have written, at the commit.
import { toRowValues, toText } from './client.js'

export type MultiPrimaryKind = 'Galera' | 'group'

/** Only some servers have these variables, and a statement that names an unknown variable fails. */
const [WSREP_ON, SINGLE_PRIMARY] = ['wsrep_on', 'group_replication_single_primary_mode']

export type ServerVariables = ReadonlyMap<string, string>

/** Needs no privilege, and does not fix the snapshot of an open transaction. */
export async function readClusterVariables(
  queryRows: (sql: string) => Promise<readonly object[]>,
): Promise<ServerVariables> {
  const rows = await queryRows(`SHOW VARIABLES WHERE Variable_name IN ('${WSREP_ON}', '${SINGLE_PRIMARY}')`)
  return new Map(rows.map(toRowValues).map(([name, value]) => [toText(name), toText(value)]))
}

export function detectMultiPrimary(variables: ServerVariables): MultiPrimaryKind | undefined {
  if (variables.get(WSREP_ON) === 'ON') return 'Galera'
  return variables.get(SINGLE_PRIMARY) === 'OFF' ? 'group' : undefined
}

/** An SQL condition: the server that had these variables is the only primary at this moment. */
export function isOnlyPrimarySql(variables: ServerVariables): string {
  if (variables.has(WSREP_ON)) return `@@${WSREP_ON} = 0`
  return variables.has(SINGLE_PRIMARY) ? `@@${SINGLE_PRIMARY} = 1` : 'TRUE'
}
