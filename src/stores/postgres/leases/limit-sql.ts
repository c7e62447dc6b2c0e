// PL/pgSQL functions for keys that are held with a `limit`, by the rule of `protocol/limit.ts`. Their callers in
// one-key-sql.ts have locked the key's row `r`, and write it back. `stores/shared/sql/shared-rows.ts` describes the rows.
import { SHARED } from '../../shared/sql/shared-rows.js'

/** Whether the key has holders with a limit at the time `us`. Only then is table S read. */
export const IS_SHARED = `r.claim = '${SHARED}' and us < r.expires_us`

const COUNT_HOLDERS = `if ${IS_SHARED} then
    select count(*), min(max_holders) into taken, places from S where key = r.key and us < expires_us;
  end if;`

/** Whether a claim may enter a key that has no exclusive holder. Waiters ahead of it count as holders. */
const HAS_ROOM = `
create or replace function F_has_room(r L, c text, lim int, us bigint) returns boolean language plpgsql as $body$
declare
  taken int := 0;
  places int;
  own bigint := (select place from W where key = r.key and claim = c);
begin
  ${COUNT_HOLDERS}
  return (select taken + count(*) < least(lim, places, min(max_holders)) from W
    where key = r.key and fresh_us > us and (own is null or place < own));
end $body$;
`

/** Notifies all waiters that have room in a key without an exclusive holder. */
const WAKE = `
create or replace function F_wake(r L, us bigint) returns void language plpgsql as $body$
declare
  taken int := 0;
  places int;
  waiter W;
begin
  ${COUNT_HOLDERS}
  for waiter in select * from W where key = r.key and fresh_us > us order by place loop
    places := least(places, waiter.max_holders);
    exit when taken >= places;
    perform pg_notify(CHANNEL, '!' || waiter.claim);
    taken := taken + 1;
  end loop;
end $body$;
`

/**
 * Adds the grant that `granted` describes to the holders of `r`, and returns the key's new row. A revocation marks only
 * the key's row, so the mark moves to the earlier holders here.
 */
const SHARE = `
create or replace function F_share(r L, inout granted L, lim int, us bigint) language plpgsql as $body$
begin
  delete from S where key = r.key and (expires_us <= us or not (${IS_SHARED}));
  if r.revoked then update S set revoked = true where key = r.key; end if;
  insert into S (key, claim, holder, token, max_holders, granted_us, expires_us, meta)
    values (r.key, granted.claim, granted.holder, granted.token, lim, us, granted.expires_us, granted.meta);
  granted.claim := '${SHARED}';
  if ${IS_SHARED} then granted.expires_us := greatest(granted.expires_us, r.expires_us); end if;
end $body$;
`

/** Removes a holder. The key is free when it was the last one. */
const UNSHARE = `
create or replace function F_unshare(inout r L, c text, us bigint) language plpgsql as $body$
begin
  delete from S where key = r.key and claim = c and us < expires_us;
  if not found then return; end if;
  r.last_ended := c;
  r.expires_us := greatest(us, (select max(expires_us) from S where key = r.key));
  if r.expires_us = us then
    r.claim := '';
    r.revoked := false;
  end if;
end $body$;
`

/** The unexpired lease of a claim; null if it has none. */
const HOLDER = `
create or replace function F_holder(r L, c text, us bigint, out own S) language plpgsql as $body$
begin
  select * into own from S where key = r.key and claim = c and us < expires_us;
  own.revoked := own.revoked or r.revoked;
end $body$;
`

/** Returns 1 when renewed, else why the lease is lost. A last renewal may shorten the lease. */
const RENEW = `
create or replace function F_renew_shared(r L, c text, ttl bigint, is_last boolean, us bigint) returns int language plpgsql as $body$
declare own S := F_holder(r, c, us);
begin
  if own.claim is null then return F_why_lost(r, c); end if;
  if own.revoked then return -2; end if;
  update S set expires_us = greatest(us + ttl * 1000, case when not is_last then expires_us end) where key = r.key and claim = c;
  if is_last then
    select max(expires_us) into r.expires_us from S where key = r.key;
    perform pg_notify(CHANNEL, '!' || claim) from (select claim from W where key = r.key order by place limit 1) head;
  end if;
  update L set expires_us = greatest(r.expires_us, us + ttl * 1000), ttl_ms = ttl where key = r.key;
  return 1;
end $body$;
`

export const LIMIT_FUNCTIONS: readonly string[] = [HAS_ROOM, WAKE, SHARE, UNSHARE, HOLDER, RENEW]
