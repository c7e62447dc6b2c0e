// Deletes the rows of keys that have not been used for long. The biggest deleted token is kept in the meta table, and a
// key without a row starts above it, so that tokens rise even if the server's clock was set back in the meantime.
import type { Prunable } from '../../shared/pruning.js'
import type { Names } from '../driver/names.js'
import { isNewCall } from '../driver/proxies.js'
import type { Server } from '../driver/server.js'

const KEYS_PER_PASS = 1_000

/** Prunes keys that were last used more than `olderThanMs` ago. */
export const pruningOf = (server: Server, olderThanMs: number): Prunable<string> => ({
  start: '',
  rowsPerPass: KEYS_PER_PASS,
  async pass(limit, after) {
    const statement = (version: number) => ({
      text: passSql(server.names, version),
      values: [after === undefined, after ?? '', olderThanMs, limit],
    })
    const [row] = await server.run('a pruning', statement)
    const [forgotten, last] = JSON.parse(String(row?.[0])) as [number, string | null]
    return { forgotten, last: last ?? undefined }
  },
})

/**
 * (in the background, after, age, limit). Background passes of all processes share one position. It is stored as the
 * `holder` of a waiter for the empty key, which no lease can have. So it needs no migration and no further rights.
 */
const passSql = ({ waiters, fn }: Names, version: number): string => `with pass as materialized (
  select plain from ${fn('prune', version)}(
    coalesce((select holder from ${waiters} where key = '' and $1::boolean), $2::text), $3::bigint, $4::int)
), saved as (
  insert into ${waiters} (key, place, claim, holder, since_us, poll_ms, fresh_us)
  select '', 0, '', coalesce(plain::json->>1, ''), 0, 0, 0 from pass where $1::boolean
  on conflict (key, claim) do update set holder = excluded.holder
)
select plain from pass where ${isNewCall(5)}`
