// The settings under which the lease functions run: query plans, isolation level and lock timeout.
import { sql } from '../../../shared/sql/routine-text.js'

/**
 * Forces index lookups in a function, and in the functions that it calls. Postgres caches plans, and would keep a full
 * scan that it chose while the table was small. JIT is off because the scan of the meta table would otherwise look
 * expensive enough to be compiled in each call.
 */
export const FORCE_INDEX_LOOKUPS = 'set enable_seqscan = off set jit = off'

/** The same for statements with joins, which have more ways to read a whole table. */
export const FORCE_INDEX_JOINS = sql`
set enable_seqscan = off set enable_indexonlyscan = off
set enable_hashjoin = off set enable_mergejoin = off set jit = off
`

/** At a higher level, a statement would not see the rows that were committed during the wait for the row lock. */
export const REQUIRE_READ_COMMITTED = sql`
if current_setting('transaction_isolation') <> 'read committed' then
  return; -- After a null result, the store repeats the call at READ COMMITTED.
end if;
`

export const SET_LOCK_TIMEOUT = "perform set_config('lock_timeout', lock_wait_ms, true);"
