// PL/pgSQL functions for keys that are held with a `limit`, which allows several holders at once. They follow the rule
// of `protocol/limit.ts`. Each holder has a row in the table of holders. The key's own row has the placeholder claim
// SHARED and the latest expiry of those holders (see `stores/shared/sql/shared-rows.ts`).
//
// The callers in one-key-sql.ts lock the key's row, pass it as `r`, and write it back. `c` is a claim, and `us` is the
// server's time in µs.
import { SHARED } from '../../shared/sql/shared-rows.js'
import { literal, type Sql } from '../driver/names.js'

/** Whether the key is held with a limit at the time `us`. The table of holders is read only if this is true. */
export const IS_SHARED = `r.claim = '${SHARED}' and us < r.expires_us`

const countHolders = (holders: string): string => `if ${IS_SHARED} then
    select count(*), min(max_holders) into taken, places from ${holders} where key = r.key and us < expires_us;
  end if;`

/**
 * Whether the limit has room for the claim `c` as one more holder. Waiters that are queued ahead of `c` count as
 * holders. Call it only for a key without an exclusive holder.
 */
const HAS_ROOM: Sql = ({ leases, waiters, holders, fn }) => `
create or replace function ${fn('has_room')}(r ${leases}, c text, lim int, us bigint) returns boolean language plpgsql as $body$
declare
  taken int := 0;
  places int;
  own bigint := (select place from ${waiters} where key = r.key and claim = c);
begin
  ${countHolders(holders)}
  return (select taken + count(*) < least(lim, places, min(max_holders)) from ${waiters}
    where key = r.key and fresh_us > us and (own is null or place < own));
end $body$;
`

/** For a key without an exclusive holder: notifies as many waiters as the limit has room for. */
const WAKE: Sql = ({ leases, waiters, holders, channel, fn }) => `
create or replace function ${fn('wake')}(r ${leases}, us bigint) returns void language plpgsql as $body$
declare
  taken int := 0;
  places int;
  waiter ${waiters};
begin
  ${countHolders(holders)}
  for waiter in select * from ${waiters} where key = r.key and fresh_us > us order by place loop
    places := least(places, waiter.max_holders);
    exit when taken >= places;
    perform pg_notify(${literal(channel)}, '!' || waiter.claim);
    taken := taken + 1;
  end loop;
end $body$;
`

/**
 * Adds a holder to the key, and returns the key's new row. `granted` is the key's row with the new grant filled in.
 *
 * If the key was revoked earlier, its row has the flag `revoked`, which applies to all holders. The new holder must not
 * count as revoked. So this function moves the flag from the key's row to the rows of the earlier holders.
 */
const SHARE: Sql = ({ leases, holders, fn }) => `
create or replace function ${fn('share')}(r ${leases}, inout granted ${leases}, lim int, us bigint) language plpgsql as $body$
begin
  delete from ${holders} where key = r.key and (expires_us <= us or not (${IS_SHARED}));
  if r.revoked then update ${holders} set revoked = true where key = r.key; end if;
  insert into ${holders} (key, claim, holder, token, max_holders, granted_us, expires_us, meta)
    values (r.key, granted.claim, granted.holder, granted.token, lim, us, granted.expires_us, granted.meta);
  granted.claim := '${SHARED}';
  if ${IS_SHARED} then granted.expires_us := greatest(granted.expires_us, r.expires_us); end if;
end $body$;
`

/** Removes a holder. If no other holder remains, the key becomes free. */
const UNSHARE: Sql = ({ leases, holders, fn }) => `
create or replace function ${fn('unshare')}(inout r ${leases}, c text, us bigint) language plpgsql as $body$
begin
  delete from ${holders} where key = r.key and claim = c and us < expires_us;
  if not found then return; end if;
  r.last_ended := c;
  r.expires_us := greatest(us, (select max(expires_us) from ${holders} where key = r.key));
  if r.expires_us = us then
    r.claim := '';
    r.revoked := false;
  end if;
end $body$;
`

/** The unexpired lease of a claim; null if it has none. */
const HOLDER: Sql = ({ leases, holders, fn }) => `
create or replace function ${fn('holder')}(r ${leases}, c text, us bigint, out own ${holders}) language plpgsql as $body$
begin
  select * into own from ${holders} where key = r.key and claim = c and us < expires_us;
  own.revoked := own.revoked or r.revoked;
end $body$;
`

/**
 * Returns 1 when renewed, or else the code of `why_lost` (one-key-sql.ts). `is_last` marks a holder's final renewal,
 * which may shorten the lease.
 */
const RENEW: Sql = ({ leases, waiters, holders, channel, fn }) => `
create or replace function ${fn('renew_shared')}(r ${leases}, c text, ttl bigint, is_last boolean, us bigint) returns int language plpgsql as $body$
declare own ${holders} := ${fn('holder')}(r, c, us);
begin
  if own.claim is null then return ${fn('why_lost')}(r, c); end if;
  if own.revoked then return -2; end if;
  update ${holders} set expires_us = greatest(us + ttl * 1000, case when not is_last then expires_us end) where key = r.key and claim = c;
  if is_last then
    select max(expires_us) into r.expires_us from ${holders} where key = r.key;
    perform pg_notify(${literal(channel)}, '!' || claim) from (select claim from ${waiters} where key = r.key order by place limit 1) head;
  end if;
  update ${leases} set expires_us = greatest(r.expires_us, us + ttl * 1000), ttl_ms = ttl where key = r.key;
  return 1;
end $body$;
`

export const LIMIT_FUNCTIONS: readonly Sql[] = [HAS_ROOM, WAKE, SHARE, UNSHARE, HOLDER, RENEW]
