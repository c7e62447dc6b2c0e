// PL/pgSQL functions that decide about one key, by the rules of `protocol/protocol.ts`. An operation locks the key's
// row first, and only then reads the clock. If it read the clock first, the time would be out of date after a wait for
// the lock. A new lease would then be too short, or an expired lease would look valid. The row lock also guards the
// key's rows in the other tables.
//
// Databases keep their stored functions, so a change of behaviour needs a new version: see
// `shared/sql/schema-version.ts`.
//
// `r` is the key's row, `c` is a claim, and `us` is the current time. Times and tokens are in µs of the server's clock;
// `ttl` and `poll` are in ms. A key is free when `claim` is empty or `expires_us` has passed. For a free key,
// `expires_us` tells when it became free. `more` is true if the key may have waiters, ended claims or watchers (clients
// that want a wake-up without being queued). If `more` is false, the tables of waiters and ended claims can be skipped.
import { SHARED } from '../../shared/sql/shared-rows.js'
import { literal, NOW, type Sql } from '../driver/names.js'
import { IS_SHARED } from './limit-sql.js'

/** Whether the key is held at the time `us`. */
const HELD = `r.claim <> '' and us < r.expires_us`
const HELD_ALONE = `${HELD} and r.claim <> '${SHARED}'`

/**
 * Locks the row of a key, and creates it if there is none. Returns null if another transaction has locked the row and
 * `waits` is false.
 */
const LOCK: Sql = ({ leases, meta, fn }) => `
create or replace function ${fn('lock')}(k text, waits boolean) returns ${leases} language plpgsql as $body$
declare r ${leases};
begin
  for attempt in 1..3 loop
    if waits then
      select * into r from ${leases} where key = k for no key update;
    else
      select * into r from ${leases} where key = k for no key update skip locked;
    end if;
    if found then return r; end if;
    -- The row exists and is locked: an insert would wait for that lock.
    if not waits and exists (select from ${leases} where key = k) then return null; end if;
    insert into ${leases} (key, token) values (k, (select pruned_token from ${meta})) on conflict do nothing;
    if not found and not waits then return null; end if;
  end loop;
  return null;
end $body$;
`

/**
 * Reserves a free key for the first waiter, for one poll interval of that waiter. A waiter that lets its reservation
 * expire is removed from the queue. So is a waiter that has stopped polling.
 */
const PASS_TURN: Sql = ({ leases, waiters, fn }) => `
create or replace function ${fn('pass_turn')}(inout r ${leases}, us bigint) language plpgsql as $body$
declare
  head ${waiters};
  first ${waiters};
  missed boolean := r.reserved_us <> 0 and us >= r.reserved_us;
begin
  if not r.more or (${HELD}) then return; end if;
  select * into head from ${waiters} where key = r.key order by place limit 1;
  if not found then return; end if;
  delete from ${waiters} where key = r.key and (fresh_us <= us or (missed and claim = head.claim));
  select * into first from ${waiters} where key = r.key order by place limit 1;
  if not found then
    r.reserved_us := 0;
  elsif first.claim <> head.claim or r.reserved_us = 0 then
    r.reserved_us := us + first.poll_ms * 1000;
  end if;
end $body$;
`

/** Removes a claim from the queue, and ends its lease if it has one. */
const END_CLAIM: Sql = ({ leases, waiters, fn }) => `
create or replace function ${fn('end_claim')}(inout r ${leases}, c text, us bigint) language plpgsql as $body$
declare head text;
begin
  if r.more then
    select claim into head from ${waiters} where key = r.key order by place limit 1;
    delete from ${waiters} where key = r.key and claim = c;
    if found and head = c then r.reserved_us := 0; end if;
  end if;
  if r.claim = c then
    r.claim := '';
    r.expires_us := us;
    r.revoked := false;
    r.last_ended := c;
  elsif ${IS_SHARED} then
    r := ${fn('unshare')}(r, c, us);
  end if;
end $body$;
`

/** Ends a claim and remembers it, so that a late acquire of the same claim is refused. */
const FORGET: Sql = ({ leases, ended, fn }) => `
create or replace function ${fn('forget')}(inout r ${leases}, c text, us bigint, keep_ms bigint, by_revocation boolean) language plpgsql as $body$
begin
  delete from ${ended} where key = r.key and until_us <= us;
  insert into ${ended} (key, claim, until_us, revoked) values (r.key, c, us + greatest(keep_ms, 2 * r.ttl_ms) * 1000, by_revocation)
    on conflict (key, claim) do update set until_us = excluded.until_us, revoked = excluded.revoked;
  r := ${fn('end_claim')}(r, c, us);
  r.more := true;
end $body$;
`

/**
 * Runs after a claim has ended. Reserves a free key for the first waiter, and notifies the waiters that could acquire
 * it. If the queue is empty, it notifies the watchers.
 */
const FREED: Sql = ({ leases, waiters, channel, fn }) => `
create or replace function ${fn('freed')}(inout r ${leases}, us bigint) language plpgsql as $body$
declare head ${waiters};
begin
  if not r.more or (${HELD_ALONE}) then return; end if;
  r := ${fn('pass_turn')}(r, us);
  select * into head from ${waiters} where key = r.key order by place limit 1;
  if head.max_holders = 1 and not (${HELD}) then
    perform pg_notify(${literal(channel)}, '!' || head.claim);
  elsif found then
    perform ${fn('wake')}(r, us);
  elsif r.watched then
    r.watched := false;
    perform pg_notify(${literal(channel)}, '*' || r.key);
  end if;
end $body$;
`

/** Writes the row back. */
const WRITE: Sql = ({ leases, waiters, ended, fn }) => `
create or replace function ${fn('write')}(r ${leases}) returns void language plpgsql as $body$
begin
  r.more := r.more and (r.watched or exists (select from ${waiters} where key = r.key) or exists (select from ${ended} where key = r.key));
  update ${leases} set token = r.token, claim = r.claim, holder = r.holder, ttl_ms = r.ttl_ms, granted_us = r.granted_us,
    expires_us = r.expires_us, changes = r.changes, revoked = r.revoked, last_ended = r.last_ended, meta = r.meta,
    reserved_us = r.reserved_us, watched = r.watched, more = r.more
  where key = r.key;
end $body$;
`

/**
 * Builds the answer to a refused acquire: [because, name, token, ms, replaced]. If the key is held, `name` is the
 * holder and `ms` is the time left on the lease. If the key is reserved for the first waiter, `name` is that waiter and
 * `ms` is the time left on the reservation.
 */
const REFUSAL: Sql = ({ leases, waiters, holders, fn }) => `
create or replace function ${fn('refusal')}(r ${leases}, because int, us bigint, replaced int) returns jsonb language plpgsql as $body$
declare head text;
begin
  if ${IS_SHARED} then
    select holder, min(expires_us) over () into r.holder, r.expires_us from ${holders} where key = r.key and us < expires_us order by token limit 1;
  end if;
  if ${HELD} then
    return jsonb_build_array(because, r.holder, r.token, (r.expires_us - us + 999) / 1000, replaced);
  end if;
  if r.more then
    select holder into head from ${waiters} where key = r.key order by place limit 1;
    if found then
      return jsonb_build_array(because, head, r.token, greatest(0, (r.reserved_us - us + 999) / 1000), replaced);
    end if;
  end if;
  return jsonb_build_array(because, '', r.token, 0, replaced);
end $body$;
`

/**
 * Whether the claim `c` has already released the key. If so, a repeated release of `c` reports success again. The row
 * remembers only the claim that ended most recently. A claim that was ended by a revocation does not count.
 */
const HAS_RELEASED: Sql = ({ leases, ended, fn }) => `
create or replace function ${fn('has_released')}(r ${leases}, c text) returns boolean language sql as $body$
  select r.last_ended = c and not exists (select from ${ended} where key = r.key and claim = c and revoked)
$body$;
`

/** Why a claim does not hold the key: 0 expired, -1 taken, -2 revoked, -3 released. */
const WHY_LOST: Sql = ({ leases, ended, fn }) => `
create or replace function ${fn('why_lost')}(r ${leases}, c text) returns int language plpgsql as $body$
declare by_revocation boolean;
begin
  if r.claim = c then return case when r.revoked then -2 else 0 end; end if;
  if r.more then
    select revoked into by_revocation from ${ended} where key = r.key and claim = c;
    if found then return case when by_revocation then -2 else -3 end; end if;
  end if;
  if r.last_ended = c then return -3; end if;
  return case when r.claim in ('', '${SHARED}') then 0 else -1 end;
end $body$;
`

/**
 * Decides any acquire, including the cases that the fast paths of operations-sql.ts skip. Returns one of:
 * - [1, token, replaced] if the lease is granted.
 * - [-8] if the next token would exceed 2^53 - 1.
 * - The array of `refusal` if the acquire is refused.
 * - Null if another transaction has locked the row and `waits` is false.
 *
 * A request may name another claim in `replaces`, which is ended first. `replaced` is 1 if that claim held the key, 0
 * if it did not, and -1 if the request names no such claim.
 */
const ACQUIRE_ONE: Sql = ({ leases, waiters, holders, ended, fn }) => `
create or replace function ${fn('acquire_one')}(k text, c text, h text, ttl bigint, poll bigint, other jsonb, waits boolean)
returns jsonb language plpgsql as $body$
declare
  r ${leases};
  us bigint;
  head ${waiters};
  replaces text := other->>'replaces';
  floor bigint := coalesce((other->>'floor')::bigint, 0);
  lim int := coalesce((other->>'limit')::int, 1);
  own ${holders};
  before ${leases};
  has_room boolean;
  replaced int := -1;
  reserved_before bigint;
  next_token bigint;
  answer jsonb;
begin
  r := ${fn('lock')}(k, waits);
  if r.key is null then return null; end if;
  us := ${NOW};
  if not (${HELD}) or r.claim = replaces then
    -- A new holder has to wait for transactions that are tied to the old lease (whileHeld of the fence), which lock the row for key share.
    if waits then
      perform from ${leases} where key = k for update;
    else
      perform from ${leases} where key = k for update skip locked;
      if not found then return null; end if;
    end if;
    us := ${NOW};
  end if;

  if r.last_ended = c or (r.more and exists (select from ${ended} where key = k and claim = c)) then
    return ${fn('refusal')}(r, -3, us, -1);
  end if;
  reserved_before := r.reserved_us;
  if replaces is not null then
    replaced := ((r.claim = replaces and us < r.expires_us) or ${fn('has_released')}(r, replaces))::int;
    if ${IS_SHARED} and (${fn('holder')}(r, replaces, us)).claim is not null then replaced := 1; end if;
    r := ${fn('end_claim')}(r, replaces, us);
  end if;
  r := ${fn('pass_turn')}(r, us);

  if (${HELD}) and r.claim = c then
    if r.revoked then
      answer := ${fn('refusal')}(r, -4, us, replaced);
      if replaced <> -1 then perform ${fn('write')}(r); end if;
      return answer;
    end if;
    r.token := greatest(r.token, floor);
    r.expires_us := greatest(r.expires_us, us + ttl * 1000);
    perform ${fn('write')}(r);
    return jsonb_build_array(1, r.token, replaced);
  end if;

  if ${IS_SHARED} then
    own := ${fn('holder')}(r, c, us);
    if own.claim is not null then
      if not own.revoked then
        update ${holders} set expires_us = greatest(expires_us, us + ttl * 1000) where key = k and claim = c;
        r.expires_us := greatest(r.expires_us, us + ttl * 1000);
      end if;
      perform ${fn('write')}(r);
      return case when own.revoked then ${fn('refusal')}(r, -4, us, replaced) else jsonb_build_array(1, own.token, replaced) end;
    end if;
  end if;

  if r.more then select * into head from ${waiters} where key = k order by place limit 1; end if;
  has_room := not (${HELD}) and coalesce(head.claim, c) = c;
  if lim > 1 and not has_room and not (${HELD_ALONE}) then has_room := ${fn('has_room')}(r, c, lim, us); end if;
  if not has_room then
    answer := ${fn('refusal')}(r, case when ${HELD} then -1 else -2 end, us, replaced);
    if poll > 0 then
      update ${waiters} set poll_ms = poll, fresh_us = us + 2000 * poll, max_holders = lim where key = k and claim = c;
      if not found then
        delete from ${waiters} where key = k and fresh_us <= us;
        insert into ${waiters} (key, place, claim, holder, since_us, poll_ms, fresh_us, max_holders)
          values (k, (select coalesce(max(place), 0) + 1 from ${waiters} where key = k), c, h, us, poll, us + 2000 * poll, lim);
        if not r.more then
          r.more := true;
          perform ${fn('write')}(r);
          return answer;
        end if;
      end if;
    end if;
    if r.reserved_us <> reserved_before or replaced <> -1 then
      if head.claim is not null and not (${HELD_ALONE}) then perform ${fn('wake')}(r, us); end if;
      perform ${fn('write')}(r);
    end if;
    return answer;
  end if;

  next_token := greatest(r.token + 1, case when floor > 0 then floor else us end);
  if next_token > 9007199254740991 then return jsonb_build_array(-8); end if;
  if head.claim is not null then delete from ${waiters} where key = k and claim = c; end if;
  if r.more then delete from ${ended} where key = k and until_us <= us; end if;
  before := r;
  r.token := next_token;
  r.claim := c;
  r.holder := h;
  r.ttl_ms := ttl;
  r.granted_us := us;
  r.expires_us := us + ttl * 1000;
  r.revoked := false;
  r.changes := r.changes + 1;
  r.meta := other->>'meta';
  r.reserved_us := 0;
  if lim > 1 then
    r := ${fn('share')}(before, r, lim, us);
    -- The first holder wakes the others: an expiry wakes no waiter, and a release by version 1 only the first.
    if head.claim is not null and (before.reserved_us <> 0 or replaced <> -1) then perform ${fn('wake')}(r, us); end if;
  end if;
  perform ${fn('write')}(r);
  return jsonb_build_array(1, r.token, replaced);
end $body$;
`

/**
 * The start of a function body: locks the key's row, and sets `r` and `us`. The function returns 0 (expired) if the key
 * has no row. It returns -7 if another transaction has locked the row and `waits` is false.
 */
const beginWithRow = (leases: string): string => `declare
  r ${leases};
  us bigint;
begin
  if waits then
    select * into r from ${leases} where key = k for no key update;
    if not found then return 0; end if;
  else
    select * into r from ${leases} where key = k for no key update skip locked;
    if not found then return case when exists (select from ${leases} where key = k) then -7 else 0 end; end if;
  end if;
  us := ${NOW};`

/** Returns 1 when renewed, -7 when the row is locked and `waits` is false, else why the lease is lost. */
const RENEW_ONE: Sql = ({ leases, fn }) => `
create or replace function ${fn('renew_one')}(k text, c text, ttl bigint, is_last boolean, waits boolean) returns int language plpgsql as $body$
${beginWithRow(leases)}
  if ${IS_SHARED} then return ${fn('renew_shared')}(r, c, ttl, is_last, us); end if;
  if r.claim <> c or not (${HELD}) or r.revoked then return ${fn('why_lost')}(r, c); end if;
  update ${leases} set expires_us = greatest(expires_us, us + ttl * 1000), ttl_ms = ttl where key = k;
  return 1;
end $body$;
`

/** Returns 1 when released, -7 when the row is locked and `waits` is false, else why the lease is lost. */
const RELEASE_ONE: Sql = ({ leases, fn }) => `
create or replace function ${fn('release_one')}(k text, c text, waits boolean) returns int language plpgsql as $body$
${beginWithRow(leases)}
  if (case when ${IS_SHARED} then (${fn('holder')}(r, c, us)).claim is null else r.claim <> c or not (${HELD}) end) then
    return case when ${fn('has_released')}(r, c) then 1 else ${fn('why_lost')}(r, c) end;
  end if;
  r := ${fn('end_claim')}(r, c, us);
  r := ${fn('freed')}(r, us);
  perform ${fn('write')}(r);
  return 1;
end $body$;
`

export const ONE_KEY_FUNCTIONS: readonly Sql[] = [
  LOCK,
  PASS_TURN,
  END_CLAIM,
  FORGET,
  FREED,
  WRITE,
  REFUSAL,
  HAS_RELEASED,
  WHY_LOST,
  ACQUIRE_ONE,
  RENEW_ONE,
  RELEASE_ONE,
]
