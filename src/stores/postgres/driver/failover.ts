// Replaces connections after a failover: the address leads to the new primary, but the pool still has connections to
// the old one, which is read-only. The driver ends those connections, and the pool opens new ones.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Adapter } from './adapter.js'
import { viaPrimary } from './proxies.js'

/** A standby answers a write with 25006, and `begin read write` with 0A000. */
export const isReadOnly = (code: string, isolated: boolean): boolean =>
  code === '25006' || (isolated && code === '0A000')

/**
 * `$1` is an age in ms. Returns `primary`, `read-only` for a primary whose sessions are read-only by default, or
 * `standby`. A connection to a standby that is older than `$1` ends itself instead. The sleep keeps that connection
 * from
 * sending a row first. Otherwise postgres.js would treat the row as part of the next answer.
 */
const CHECK = `select case
  when not pg_is_in_recovery() then case current_setting('default_transaction_read_only') when 'on' then 'read-only' else 'primary' end
  when backend_start < clock_timestamp() - $1::float8 * interval '1 ms' then (pg_terminate_backend(pid), pg_sleep(1))::text
  else 'standby' end as server
from pg_stat_activity where pid = pg_backend_pid()`

/**
 * Returns the kind of server that the pool reaches, as `CHECK` names it. First ends connections to a standby that are
 * older than the call, one at a time.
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
      // An unknown outcome means that the connection has ended itself, so the next one is checked.
      if (!(error instanceof StoreError) || error.outcome === 'none') return 'standby'
    }
  }
}
