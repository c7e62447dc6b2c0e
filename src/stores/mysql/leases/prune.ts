// Deletes the rows of keys that have not been used for long. The biggest deleted token is kept in the meta table, and a
// key without a row starts above it, so that tokens rise even if the server's clock was set back in the meantime.
import type { CallOptions } from '../../../protocol/contract.js'
import type { Prunable } from '../../shared/pruning.js'
import { PLAIN_ROWS } from '../driver/client.js'
import type { Names } from '../driver/names.js'
import { DEFAULT_TIMEOUT_MS, type Server } from '../driver/server.js'
import { IN_TRANSACTION } from '../fence/transaction.js'

const KEYS_PER_PASS = 500

/** Prunes keys that were last used more than `olderThanMs` ago. */
export const pruningOf = (
  server: Server,
  { waiters }: Names,
  olderThanMs: number,
  call?: CallOptions,
): Prunable<Uint8Array> => ({
  start: new Uint8Array(),
  rowsPerPass: KEYS_PER_PASS,
  async pass(limit, after) {
    const options = { label: 'a pruning', timeoutMs: call?.timeoutMs ?? DEFAULT_TIMEOUT_MS }
    const run = (sql: string, values: Uint8Array[]) =>
      server.run(options.label, options.timeoutMs, async (session) => {
        const [{ serverStatus }] = (await session.query({ sql: 'DO 0' })) as [{ serverStatus: number }]
        if ((serverStatus & IN_TRANSACTION) !== 0) return []
        const [answer] = await session.query({ ...PLAIN_ROWS, sql, values })
        await session.query({ sql: 'COMMIT AND NO CHAIN NO RELEASE' })
        return answer as { holder: Uint8Array }[]
      })
    const from =
      after ?? (await run(`SELECT holder FROM ${waiters} WHERE lease_key = ''`, []))[0]?.holder ?? Buffer.of()
    const [rows = []] = await server.call('prune', [from, limit, olderThanMs], options)
    const { forgotten = 0, last_key: last } = rows[0] ?? {}
    const save = `REPLACE INTO ${waiters} VALUES ('', 0, '', ?, 0, 0, 0)`
    if (after === undefined) await run(save, [last instanceof Uint8Array ? last : Buffer.of()])
    return { forgotten: Number(forgotten), last: last instanceof Uint8Array ? last : undefined }
  },
})
