// A claim is the random id of a request for a lease. Requests can be delayed or retried, so the store has to remember
// claims that have ended: the latest in the key's `last_ended`, and withdrawn or force-revoked ones in the table
// `ended`. `key_row.more` is true if the key may have waiters, ended claims or watchers.
import { LOST, sql } from '../../../shared/sql/routine-text.js'
import { SHARED_CLAIM } from '../../../shared/sql/shared-holders.js'
import { IS_SHARED } from './row.js'

/**
 * `key_row` is the caller's copy of the locked row. `end_claim` and `forget` return it changed, for the caller to
 * store. `forget` is `tombstone` of protocol.ts, under the name that is installed in databases.
 */
export const CLAIM_FUNCTIONS = sql`
-- endClaim of protocol.ts: removes a claim from the queue, and ends its lease if it has one.
create or replace function {function:end_claim}(inout r {leases}, c text, us bigint)
language plpgsql as $body$
declare
  key_row alias for r;
  ending_claim alias for c;
  now_us alias for us;
  head_claim text;
begin
  -- leaveQueue: a reservation ends when the head leaves.
  if key_row.more then
    select claim into head_claim from {waiters} where key = key_row.key order by place limit 1;
    delete from {waiters} where key = key_row.key and claim = ending_claim;
    if found and head_claim = ending_claim then
      key_row.reserved_us := 0;
    end if;
  end if;

  if key_row.claim = ending_claim then
    key_row.claim := '';
    key_row.expires_us := now_us;
    key_row.revoked := false;
    key_row.last_ended := ending_claim;
  elsif ${IS_SHARED} then
    key_row := {function:unshare}(key_row, ending_claim, now_us);
  end if;
end $body$;

-- forget of protocol.ts: ends a claim and lists it as ended, so that a delayed acquire of that claim is refused.
create or replace function {function:forget}(
  inout r {leases}, c text, us bigint, keep_ms bigint, by_revocation boolean
) language plpgsql as $body$
declare
  key_row alias for r;
  ending_claim alias for c;
  now_us alias for us;
  ended_retention_ms alias for keep_ms;
begin
  delete from {ended} where key = key_row.key and until_us <= now_us;
  insert into {ended} (key, claim, until_us, revoked)
  values (key_row.key, ending_claim, now_us + greatest(ended_retention_ms, 2 * key_row.ttl_ms) * 1000, by_revocation)
  on conflict (key, claim) do update set until_us = excluded.until_us, revoked = excluded.revoked;
  key_row := {function:end_claim}(key_row, ending_claim, now_us);
  key_row.more := true;
end $body$;

-- wasReleased of protocol.ts: whether this claim was the last to release the key, so that a repeated release succeeds
-- again. A claim that was revoked by force does not count. Functions in plain SQL cannot have aliases.
create or replace function {function:has_released}(
  r {leases}, -- the row of the key
  c text -- the claim
) returns boolean language sql as $body$
  select r.last_ended = c
    and not exists (select from {ended} where key = r.key and claim = c and revoked)
$body$;

-- whyLost of protocol.ts: the reason why a claim has no lease to renew or release.
create or replace function {function:why_lost}(r {leases}, c text)
returns int language plpgsql as $body$
declare
  key_row alias for r;
  request_claim alias for c;
  by_revocation boolean;
begin
  if key_row.claim = request_claim then
    return case when key_row.revoked then ${LOST.revoked} else ${LOST.expired} end;
  end if;
  if key_row.more then
    select revoked into by_revocation from {ended} where key = key_row.key and claim = request_claim;
    if found then
      return case when by_revocation then ${LOST.revoked} else ${LOST.released} end;
    end if;
  end if;
  if key_row.last_ended = request_claim then
    return ${LOST.released};
  end if;
  return case when key_row.claim in ('', '${SHARED_CLAIM}') then ${LOST.expired} else ${LOST.taken} end;
end $body$;
`
