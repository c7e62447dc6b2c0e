// Lists the keys of a store in the order of their text, one page per query.
import type { LeaseRecord, ListOptions } from '../../../protocol/contract.js'
import { isNewCall, ON_PRIMARY } from '../driver/proxies.js'
import type { Server } from '../driver/server.js'
import { NOW } from './one-key-sql.js'
import { readRecord } from './reply.js'

const ROWS_PER_PAGE = 200

export async function* list(
  server: Server,
  { prefix = '', free = false }: ListOptions = {},
): AsyncGenerator<LeaseRecord> {
  const { leases, fn } = server.names
  await server.schemaVersion.refresh()
  const text = (
    version: number,
  ) => `${ON_PRIMARY} select key, ${fn('record', version)}(l, ${NOW}) as record from ${leases} l
    where key > $1 and key >= $2 and ($3::boolean or more or (claim <> '' and expires_us > ${NOW})) and ${isNewCall(4)}
    order by key limit ${ROWS_PER_PAGE}`
  let after = ''
  while (true) {
    const rows = await server.read('a listing', (version) => ({ text: text(version), values: [after, prefix, free] }))
    for (const [keyText, recordText] of rows) {
      const key = String(keyText)
      if (!key.startsWith(prefix)) return
      const record = readRecord(recordText)
      if (record !== null && (free || record.state === 'held' || record.waiters.length > 0)) yield record
      after = key
    }
    if (rows.length < ROWS_PER_PAGE) return
  }
}
