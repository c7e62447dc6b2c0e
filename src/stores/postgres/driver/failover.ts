// Replaces connections after a failover. The database's address then leads to the new primary, but the pool's open
// connections still lead to the old primary, which has become read-only. The driver ends those connections, and the
// pool opens new ones.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Adapter } from './adapter.js'
import { viaPrimary } from './proxies.js'

/**
 * A standby refuses a write with the code 25006. It refuses `begin read write`, which is sent for an `isolated`
 * statement, with 0A000.
 */
export const isReadOnly = (code: string, isolated: boolean): boolean =>
  code === '25006' || (isolated && code === '0A000')

/**
 * Asks which kind of server a connection leads to. The answer is `primary`, `standby`, or `read-only` for a primary
 * whose sessions are read-only by default.
 *
 * If the server is a standby and the connection is more than `$1` ms old, the query terminates the connection instead
 * of answering. The sleep keeps the query from returning a row before the termination takes effect. postgres.js would
 * treat such a row as part of the next query's answer.
 */
const CHECK = `select case
  when not pg_is_in_recovery() then case current_setting('default_transaction_read_only') when 'on' then 'read-only' else 'primary' end
  when backend_start < clock_timestamp() - $1::float8 * interval '1 ms' then (pg_terminate_backend(pid), pg_sleep(1))::text
  else 'standby' end as server
from pg_stat_activity where pid = pg_backend_pid()`

/**
 * Runs `CHECK` until a connection answers, and returns the answer. Each run that gets no answer has ended one
 * connection to a standby. Connections that were opened after `call.sinceMonoMs` are not ended.
 */
export async function serverBehind(
  adapter: Adapter,
  clock: Clock,
  call: { readonly sinceMonoMs: number; readonly untilMonoMs: number },
): Promise<unknown> {
  while (true) {
    const nowMs = clock.monoMs()
    if (nowMs >= call.untilMonoMs) return 'standby'
    const statement = viaPrimary({ text: CHECK, values: [nowMs - call.sinceMonoMs] })
    try {
      const [row] = await adapter.run(statement, {
        label: 'a check for the primary',
        timeoutMs: call.untilMonoMs - nowMs,
        isolated: false,
      })
      return row?.[0]
    } catch (error) {
      // An unknown outcome means that `CHECK` has terminated its connection. The loop then checks the next connection.
      if (!(error instanceof StoreError) || error.outcome === 'none') return 'standby'
    }
  }
}
