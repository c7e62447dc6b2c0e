// Lists the keys of a store in the order of their text, one page per query.
import type { LeaseRecord, ListOptions } from '../../../protocol/contract.js'
import { NOW_US_SQL } from '../driver/names.js'
import type { LeaseDatabase } from './database.js'
import { parseLeaseRecord } from './reply.js'

const ROWS_PER_PAGE = 200

export async function* listLeases(
  database: LeaseDatabase,
  { prefix = '', free = false }: ListOptions = {},
): AsyncGenerator<LeaseRecord> {
  const { leases, functionName: fn } = database.names
  await database.refreshVersion()
  // The planner turns the pattern into the bounds of the index scan, except under row security, because LIKE is not
  // leakproof. So the query also has its own bounds.
  const end = upperBoundOf(prefix)
  const [inRange, bounds] = end === undefined ? ['key >= $4', [prefix]] : ['key >= $4 and key < $5', [prefix, end]]
  const text = (version: number) => `select key, ${fn('record', version)}(l, ${NOW_US_SQL}) as record from ${leases} l
    where key > $1 and key like $2 and ${inRange}
      and ($3::boolean or more or (claim <> '' and expires_us > ${NOW_US_SQL}))
    order by key limit ${ROWS_PER_PAGE}`
  const pattern = `${prefix.replaceAll(/[\\%_]/g, '\\$&')}%`
  let after = ''
  while (true) {
    const values = [after, pattern, free, ...bounds]
    const rows = await database.select((version) => ({ text: text(version), values }), { label: 'a listing' })
    for (const [keyText, recordText] of rows) {
      const key = String(keyText)
      if (!key.startsWith(prefix)) return
      const record = parseLeaseRecord(recordText)
      if (record !== null && (free || record.state === 'held' || record.waiters.length > 0)) yield record
      after = key
    }
    if (rows.length < ROWS_PER_PAGE) return
  }
}

/**
 * A string above all keys with the prefix: `job0` for `job/`. It raises the last ASCII character, if there is one,
 * because the successor of any other character depends on the database's encoding.
 */
function upperBoundOf(prefix: string): string | undefined {
  const last = prefix.search(/[ -~][^ -~]*$/)
  return last < 0 ? undefined : prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1)
}
