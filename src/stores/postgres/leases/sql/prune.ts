// A key's row remains after its lease has ended. This function deletes the rows of long-unused keys, page by page.
import { sql } from '../../../shared/sql/routine-text.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { FORCE_INDEX_JOINS, REQUIRE_READ_COMMITTED } from './settings.js'

export const PRUNE_FUNCTION = sql`
-- Deletes the keys of one page that have been free for older_than_ms, and meet isForgettable of protocol.ts.
-- Returns [number of deleted keys, last key of the page]. After the last page, that key is null.
create or replace function {function:prune}(after text, older_ms bigint, most int, out plain text)
language plpgsql
${FORCE_INDEX_JOINS}
as $body$
declare
  after_key alias for after;
  older_than_ms alias for older_ms;
  page_size alias for most;
  now_us bigint := ${NOW_US_SQL};
  last_key text;
  forgettable_keys text[];
  highest_token bigint;
begin
  ${REQUIRE_READ_COMMITTED}
  select max(key) into last_key
  from (select key from {leases} where key > after_key order by key limit page_size) page;

  -- Only one call prunes at a time.
  perform from {meta} for no key update;

  with forgettable as materialized (
    select lease.key, lease.token
    from {leases} lease
    where lease.key > after_key
      and lease.key <= last_key
      and not (lease.claim <> '' and now_us < lease.expires_us)
      and lease.expires_us <= now_us - older_than_ms * 1000
      -- A token ahead of the clock stays. As pruned_token, it would raise the tokens of all new keys.
      and lease.token <= now_us
      and not exists (select from {waiters} where key = lease.key and fresh_us > now_us)
      and not exists (select from {ended} where key = lease.key and until_us > now_us)
    for update of lease skip locked
  )
  select array_agg(key), max(token) into forgettable_keys, highest_token from forgettable;

  if forgettable_keys is not null then
    -- The next tokens of these keys must be higher, even if the clock is set back.
    update {meta} set pruned_token = greatest(pruned_token, highest_token);
    delete from {waiters} where key = any(forgettable_keys);
    delete from {ended} where key = any(forgettable_keys);
    delete from {leases} where key = any(forgettable_keys);
    begin
      delete from {holders} where key = any(forgettable_keys);
    exception when insufficient_privilege then
      null; -- A role that uses no limit needs no privileges on this table.
    end;
  end if;
  plain := json_build_array(coalesce(cardinality(forgettable_keys), 0), last_key);
end $body$;
`
