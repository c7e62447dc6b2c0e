// Waiters get a key in order of arrival. When the key becomes free, it is reserved for the first waiter (the head),
// which is woken through NOTIFY and has one poll interval to acquire it. A watcher is a client that wants a wake-up but
// is not in the queue.
//
// A waiter's `place` is its queue position, and `fresh_us` the expiry of its entry. `key_row.more` is true if the key
// may have waiters, ended claims or watchers.
import { RESULT_CODE } from '../../../shared/result-codes.js'
import { sql } from '../../../shared/sql/routine-text.js'
import { IS_HELD, IS_HELD_EXCLUSIVELY } from './row.js'
import { FORCE_INDEX_LOOKUPS, REQUIRE_READ_COMMITTED, SET_LOCK_TIMEOUT } from './settings.js'

/** A wake-up's payload is `!` and the claim of one waiter, or `*` and the key for all of its watchers. */
export const wakeWaiter = (claim: string): string => `pg_notify({literal:channel}, '!' || ${claim})`

const WAKE_WATCHERS = "pg_notify({literal:channel}, '*' || key_row.key)"

/**
 * `pass_turn` and `freed` take the caller's copy of the locked row, and return it changed, for the caller to store.
 * Its `reserved_us` is when the head's reservation ends, or 0 if there is none.
 */
export const QUEUE_FUNCTIONS = sql`
-- passTurn of protocol.ts: advances the queue while the key is free. Drops the waiters that have stopped polling, and
-- the head if it has missed its reservation. Then reserves the key for the new head, for one poll interval.
-- A reservation that is still running is not extended.
create or replace function {function:pass_turn}(inout r {leases}, us bigint)
language plpgsql as $body$
declare
  key_row alias for r;
  now_us alias for us;
  old_head {waiters};
  new_head {waiters};
  missed boolean := key_row.reserved_us <> 0 and now_us >= key_row.reserved_us;
begin
  if not key_row.more or (${IS_HELD}) then
    return;
  end if;
  select * into old_head from {waiters} where key = key_row.key order by place limit 1;
  if not found then
    return;
  end if;

  delete from {waiters}
  where key = key_row.key and (fresh_us <= now_us or (missed and claim = old_head.claim));

  select * into new_head from {waiters} where key = key_row.key order by place limit 1;
  if not found then
    key_row.reserved_us := 0;
  elsif new_head.claim <> old_head.claim or key_row.reserved_us = 0 then
    key_row.reserved_us := now_us + new_head.poll_ms * 1000;
  end if;
end $body$;

-- freed of protocol.ts: after a claim has ended, passes the turn and wakes the clients that could acquire the key.
create or replace function {function:freed}(inout r {leases}, us bigint)
language plpgsql as $body$
declare
  key_row alias for r;
  now_us alias for us;
  head {waiters};
begin
  if not key_row.more or (${IS_HELD_EXCLUSIVELY}) then
    return;
  end if;
  key_row := {function:pass_turn}(key_row, now_us);

  select * into head from {waiters} where key = key_row.key order by place limit 1;
  if head.max_holders = 1 and not (${IS_HELD}) then
    -- The head wants the key for itself: wake only the head.
    perform ${wakeWaiter('head.claim')};
  elsif found then
    perform {function:wake}(key_row, now_us);
  elsif key_row.watched then
    -- The queue is empty: wake all watchers of the key.
    key_row.watched := false;
    perform ${WAKE_WATCHERS};
  end if;
end $body$;

-- Registers a watcher, unless its claim is queued. protocol.ts has no such step, since its freed always wakes the
-- watchers. Here, the flag watched saves the notification for all other keys.
create or replace function {function:look}(k text, c text, wait text, out plain text)
language plpgsql ${FORCE_INDEX_LOOKUPS} as $body$
declare
  request_key alias for k;
  request_claim alias for c;
  lock_wait_ms alias for wait;
  key_row {leases};
begin
  ${REQUIRE_READ_COMMITTED}
  ${SET_LOCK_TIMEOUT}
  select * into key_row from {leases} where key = request_key for no key update;
  plain := '${RESULT_CODE.ok}'; -- ok
  if not found
    or key_row.watched
    or exists (select from {waiters} where key = request_key and claim = request_claim)
  then
    return;
  end if;
  key_row.watched := true;
  key_row.more := true;
  perform {function:write}(key_row);
end $body$;
`
