-- What version 1 has created and stored in Postgres: test/postgres/upgrade.test.ts opens it. It is not to be changed.
-- Holdfast: leases, version 1
begin;
select set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended('holdfast_aea3cc4885daa6e4', 0));
do $do$ begin
  if to_regnamespace('"public"') is null then execute 'create schema "public"'; end if;
end $do$;

create table if not exists "public"."holdfast_lease" (
  key text collate "C" primary key,
  token bigint not null,
  claim text not null default '',
  holder text not null default '',
  ttl_ms bigint not null default 0,
  granted_us bigint not null default 0,
  expires_us bigint not null default 0,
  changes bigint not null default 0,
  revoked boolean not null default false,
  more boolean not null default false,
  watched boolean not null default false,
  reserved_us bigint not null default 0,
  last_ended text not null default '',
  meta text
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000,
  autovacuum_analyze_scale_factor = 0.2, autovacuum_vacuum_cost_delay = 1);

create table if not exists "public"."holdfast_lease_waiter" (
  key text collate "C" not null,
  place bigint not null,
  claim text not null,
  holder text not null,
  since_us bigint not null,
  poll_ms bigint not null,
  fresh_us bigint not null,
  primary key (key, claim),
  unique (key, place)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

create table if not exists "public"."holdfast_lease_ended" (
  key text collate "C" not null,
  claim text not null,
  until_us bigint not null,
  revoked boolean not null,
  primary key (key, claim)
);

create table if not exists "public"."holdfast_lease_meta" (
  one boolean primary key default true check (one),
  version int not null,
  pruned_token bigint not null default 0
);
insert into "public"."holdfast_lease_meta" (version) values (1) on conflict do nothing;

create or replace function "public"."holdfast_lease_v1_lock"(k text, waits boolean) returns "public"."holdfast_lease" language plpgsql as $body$
declare r "public"."holdfast_lease";
begin
  for attempt in 1..3 loop
    if waits then
      select * into r from "public"."holdfast_lease" where key = k for no key update;
    else
      select * into r from "public"."holdfast_lease" where key = k for no key update skip locked;
    end if;
    if found then return r; end if;
    -- An insert would wait for whoever changes the row that is there.
    if not waits and exists (select from "public"."holdfast_lease" where key = k) then return null; end if;
    insert into "public"."holdfast_lease" (key, token) values (k, (select pruned_token from "public"."holdfast_lease_meta")) on conflict do nothing;
    if not found and not waits then return null; end if;
  end loop;
  return null;
end $body$;

create or replace function "public"."holdfast_lease_v1_pass_turn"(inout r "public"."holdfast_lease", us bigint) language plpgsql as $body$
declare
  head "public"."holdfast_lease_waiter";
  first "public"."holdfast_lease_waiter";
  missed boolean := r.reserved_us <> 0 and us >= r.reserved_us;
begin
  if not r.more or (r.claim <> '' and us < r.expires_us) then return; end if;
  select * into head from "public"."holdfast_lease_waiter" where key = r.key order by place limit 1;
  if not found then return; end if;
  delete from "public"."holdfast_lease_waiter" where key = r.key and (fresh_us <= us or (missed and claim = head.claim));
  select * into first from "public"."holdfast_lease_waiter" where key = r.key order by place limit 1;
  if not found then
    r.reserved_us := 0;
  elsif first.claim <> head.claim or r.reserved_us = 0 then
    r.reserved_us := us + first.poll_ms * 1000;
  end if;
end $body$;

create or replace function "public"."holdfast_lease_v1_end_claim"(inout r "public"."holdfast_lease", c text, us bigint) language plpgsql as $body$
declare head text;
begin
  if r.more then
    select claim into head from "public"."holdfast_lease_waiter" where key = r.key order by place limit 1;
    delete from "public"."holdfast_lease_waiter" where key = r.key and claim = c;
    if found and head = c then r.reserved_us := 0; end if;
  end if;
  if r.claim = c then
    r.claim := '';
    r.expires_us := us;
    r.revoked := false;
    r.last_ended := c;
  end if;
end $body$;

create or replace function "public"."holdfast_lease_v1_forget"(inout r "public"."holdfast_lease", c text, us bigint, keep_ms bigint, by_revocation boolean) language plpgsql as $body$
begin
  delete from "public"."holdfast_lease_ended" where key = r.key and until_us <= us;
  insert into "public"."holdfast_lease_ended" (key, claim, until_us, revoked) values (r.key, c, us + greatest(keep_ms, 2 * r.ttl_ms) * 1000, by_revocation)
    on conflict (key, claim) do update set until_us = excluded.until_us, revoked = excluded.revoked;
  r := "public"."holdfast_lease_v1_end_claim"(r, c, us);
  r.more := true;
end $body$;

create or replace function "public"."holdfast_lease_v1_freed"(inout r "public"."holdfast_lease", us bigint) language plpgsql as $body$
declare head text;
begin
  if not r.more or (r.claim <> '' and us < r.expires_us) then return; end if;
  r := "public"."holdfast_lease_v1_pass_turn"(r, us);
  select claim into head from "public"."holdfast_lease_waiter" where key = r.key order by place limit 1;
  if found then
    perform pg_notify('holdfast_aea3cc4885daa6e4', '!' || head);
  elsif r.watched then
    r.watched := false;
    perform pg_notify('holdfast_aea3cc4885daa6e4', '*' || r.key);
  end if;
end $body$;

create or replace function "public"."holdfast_lease_v1_write"(r "public"."holdfast_lease") returns void language plpgsql as $body$
begin
  r.more := r.more and (r.watched or exists (select from "public"."holdfast_lease_waiter" where key = r.key) or exists (select from "public"."holdfast_lease_ended" where key = r.key));
  update "public"."holdfast_lease" set token = r.token, claim = r.claim, holder = r.holder, ttl_ms = r.ttl_ms, granted_us = r.granted_us,
    expires_us = r.expires_us, changes = r.changes, revoked = r.revoked, last_ended = r.last_ended, meta = r.meta,
    reserved_us = r.reserved_us, watched = r.watched, more = r.more
  where key = r.key;
end $body$;

create or replace function "public"."holdfast_lease_v1_refusal"(r "public"."holdfast_lease", because int, us bigint, replaced int) returns jsonb language plpgsql as $body$
declare head text;
begin
  if r.claim <> '' and us < r.expires_us then
    return jsonb_build_array(because, r.holder, r.token, (r.expires_us - us + 999) / 1000, replaced);
  end if;
  if r.more then
    select holder into head from "public"."holdfast_lease_waiter" where key = r.key order by place limit 1;
    if found then
      return jsonb_build_array(because, head, r.token, greatest(0, (r.reserved_us - us + 999) / 1000), replaced);
    end if;
  end if;
  return jsonb_build_array(because, '', r.token, 0, replaced);
end $body$;

create or replace function "public"."holdfast_lease_v1_gave_back"(r "public"."holdfast_lease", c text) returns boolean language sql as $body$
  select r.last_ended = c and not exists (select from "public"."holdfast_lease_ended" where key = r.key and claim = c and revoked)
$body$;

create or replace function "public"."holdfast_lease_v1_why_lost"(r "public"."holdfast_lease", c text) returns int language plpgsql as $body$
declare by_revocation boolean;
begin
  if r.claim = c then return case when r.revoked then -2 else 0 end; end if;
  if r.more then
    select revoked into by_revocation from "public"."holdfast_lease_ended" where key = r.key and claim = c;
    if found then return case when by_revocation then -2 else -3 end; end if;
  end if;
  if r.last_ended = c then return -3; end if;
  return case when r.claim = '' then 0 else -1 end;
end $body$;

create or replace function "public"."holdfast_lease_v1_acquire_one"(k text, c text, h text, ttl bigint, poll bigint, other jsonb, waits boolean)
returns jsonb language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
  head "public"."holdfast_lease_waiter";
  replaces text := other->>'replaces';
  floor bigint := coalesce((other->>'floor')::bigint, 0);
  replaced int := -1;
  reserved_before bigint;
  next_token bigint;
  answer jsonb;
begin
  r := "public"."holdfast_lease_v1_lock"(k, waits);
  if r.key is null then return null; end if;
  us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  if not (r.claim <> '' and us < r.expires_us) or r.claim = replaces then
    -- A change of hands waits for the transactions that commit only while the last holder has it.
    if waits then
      perform from "public"."holdfast_lease" where key = k for update;
    else
      perform from "public"."holdfast_lease" where key = k for update skip locked;
      if not found then return null; end if;
    end if;
    us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  end if;

  if r.last_ended = c or (r.more and exists (select from "public"."holdfast_lease_ended" where key = k and claim = c)) then
    return "public"."holdfast_lease_v1_refusal"(r, -3, us, -1);
  end if;
  reserved_before := r.reserved_us;
  if replaces is not null then
    replaced := ((r.claim = replaces and us < r.expires_us) or "public"."holdfast_lease_v1_gave_back"(r, replaces))::int;
    r := "public"."holdfast_lease_v1_end_claim"(r, replaces, us);
  end if;
  r := "public"."holdfast_lease_v1_pass_turn"(r, us);

  if (r.claim <> '' and us < r.expires_us) and r.claim = c then
    if r.revoked then
      answer := "public"."holdfast_lease_v1_refusal"(r, -4, us, replaced);
      if replaced <> -1 then perform "public"."holdfast_lease_v1_write"(r); end if;
      return answer;
    end if;
    r.token := greatest(r.token, floor);
    r.expires_us := greatest(r.expires_us, us + ttl * 1000);
    perform "public"."holdfast_lease_v1_write"(r);
    return jsonb_build_array(1, r.token, replaced);
  end if;

  if r.more then select * into head from "public"."holdfast_lease_waiter" where key = k order by place limit 1; end if;
  if (r.claim <> '' and us < r.expires_us) or (head.claim is not null and head.claim <> c) then
    answer := "public"."holdfast_lease_v1_refusal"(r, case when r.claim <> '' and us < r.expires_us then -1 else -2 end, us, replaced);
    if poll > 0 then
      update "public"."holdfast_lease_waiter" set poll_ms = poll, fresh_us = us + 2000 * poll where key = k and claim = c;
      if not found then
        delete from "public"."holdfast_lease_waiter" where key = k and fresh_us <= us;
        insert into "public"."holdfast_lease_waiter" (key, place, claim, holder, since_us, poll_ms, fresh_us)
          values (k, (select coalesce(max(place), 0) + 1 from "public"."holdfast_lease_waiter" where key = k), c, h, us, poll, us + 2000 * poll);
        if not r.more then
          r.more := true;
          perform "public"."holdfast_lease_v1_write"(r);
          return answer;
        end if;
      end if;
    end if;
    if r.reserved_us <> reserved_before and head.claim is not null then perform pg_notify('holdfast_aea3cc4885daa6e4', '!' || head.claim); end if;
    if r.reserved_us <> reserved_before or replaced <> -1 then perform "public"."holdfast_lease_v1_write"(r); end if;
    return answer;
  end if;

  next_token := greatest(r.token + 1, case when floor > 0 then floor else us end);
  if next_token > 9007199254740991 then return jsonb_build_array(-8); end if;
  if head.claim is not null then delete from "public"."holdfast_lease_waiter" where key = k and claim = c; end if;
  if r.more then delete from "public"."holdfast_lease_ended" where key = k and until_us <= us; end if;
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
  perform "public"."holdfast_lease_v1_write"(r);
  return jsonb_build_array(1, r.token, replaced);
end $body$;

create or replace function "public"."holdfast_lease_v1_renew_one"(k text, c text, ttl bigint, waits boolean) returns int language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
begin
  if waits then
    select * into r from "public"."holdfast_lease" where key = k for no key update;
    if not found then return 0; end if;
  else
    select * into r from "public"."holdfast_lease" where key = k for no key update skip locked;
    if not found then return case when exists (select from "public"."holdfast_lease" where key = k) then -7 else 0 end; end if;
  end if;
  us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  if r.claim <> c or not (r.claim <> '' and us < r.expires_us) or r.revoked then return "public"."holdfast_lease_v1_why_lost"(r, c); end if;
  update "public"."holdfast_lease" set expires_us = greatest(expires_us, us + ttl * 1000) where key = k;
  return 1;
end $body$;

create or replace function "public"."holdfast_lease_v1_release_one"(k text, c text, waits boolean) returns int language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
begin
  if waits then
    select * into r from "public"."holdfast_lease" where key = k for no key update;
    if not found then return 0; end if;
  else
    select * into r from "public"."holdfast_lease" where key = k for no key update skip locked;
    if not found then return case when exists (select from "public"."holdfast_lease" where key = k) then -7 else 0 end; end if;
  end if;
  us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  if r.claim <> c or not (r.claim <> '' and us < r.expires_us) then
    return case when "public"."holdfast_lease_v1_gave_back"(r, c) then 1 else "public"."holdfast_lease_v1_why_lost"(r, c) end;
  end if;
  r := "public"."holdfast_lease_v1_end_claim"(r, c, us);
  r := "public"."holdfast_lease_v1_freed"(r, us);
  perform "public"."holdfast_lease_v1_write"(r);
  return 1;
end $body$;

create or replace function "public"."holdfast_lease_v1_acquire_plain"(j jsonb, out places int[], out tokens bigint[]) language plpgsql set enable_seqscan = off set enable_indexonlyscan = off set enable_hashjoin = off set enable_mergejoin = off set jit = off as $body$
begin
  with granted as (
    update "public"."holdfast_lease" l set token = greatest(a.token + 1, a.us), claim = a.c, holder = a.h, ttl_ms = a.ttl, granted_us = a.us,
      expires_us = a.us + a.ttl * 1000, revoked = false, changes = l.changes + 1, meta = null
    from (
      select *, (extract(epoch from clock_timestamp()) * 1000000)::bigint as us from (
        select l.token, l.claim, l.expires_us, l.last_ended, l.more, asked.* from (
          select i, k, c, h, t::bigint as ttl from rows from (
            jsonb_array_elements_text(j->'k'), jsonb_array_elements_text(j->'c'), jsonb_array_elements_text(j->'h'),
            jsonb_array_elements_text(j->'t')) with ordinality as asked (k, c, h, t, i)
          where j->'o'->(i::int - 1) is null or j->'o'->(i::int - 1) = 'null'
        ) asked join "public"."holdfast_lease" l on l.key = any(array[asked.k]) for update of l skip locked
      ) locked
    ) a
    where l.key = any(array[a.k]) and not a.more and (a.claim = '' or a.expires_us <= a.us) and a.last_ended <> a.c
      and a.token < 9007199254740990
    returning a.i, l.token
  )
  select array_agg(i), array_agg(token) into places, tokens from (select i, token from granted order by i) granted;
end $body$;

create or replace function "public"."holdfast_lease_v1_acquire_new"(j jsonb, inout tokens bigint[]) language plpgsql set enable_seqscan = off set enable_indexonlyscan = off set enable_hashjoin = off set enable_mergejoin = off set jit = off as $body$
declare
  made jsonb;
begin
  with asked as materialized (
    select i, k, c, h, t::bigint as ttl from rows from (
      jsonb_array_elements_text(j->'k'), jsonb_array_elements_text(j->'c'), jsonb_array_elements_text(j->'h'),
      jsonb_array_elements_text(j->'t')) with ordinality as asked (k, c, h, t, i)
    where (j->'o'->(i::int - 1) is null or j->'o'->(i::int - 1) = 'null') and tokens[i] is null
  ), made as (
    insert into "public"."holdfast_lease" as l (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes)
    select a.k, greatest(n.us, n.pruned_token + 1), a.c, a.h, a.ttl, n.us, n.us + a.ttl * 1000, 1
    from asked a cross join (select pruned_token, (extract(epoch from clock_timestamp()) * 1000000)::bigint as us from "public"."holdfast_lease_meta" offset 0) n
    where not exists (select from "public"."holdfast_lease" l where l.key = any(array[a.k]))
    order by a.k collate "C"
    on conflict do nothing
    returning key, token
  )
  select jsonb_object_agg(key, token) into made from made;
  if made is null then return; end if;
  for n in 1..cardinality(tokens) loop
    if tokens[n] is null then tokens[n] := (made->>(j->'k'->>(n - 1)))::bigint; end if;
  end loop;
end $body$;

create or replace function "public"."holdfast_lease_v1_acquire"(ops text, wait text, out plain text, out rest text) language plpgsql as $body$
declare
  j jsonb := ops;
  n int := jsonb_array_length(j->'k');
  k text := j->'k'->>0;
  c text := j->'c'->>0;
  h text := j->'h'->>0;
  ttl bigint := j->'t'->>0;
  places int[];
  tokens bigint[];
  given bigint[];
  answers jsonb := '{}';
  answer jsonb;
  r "public"."holdfast_lease";
  us bigint;
  i int;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  if n = 1 then
    if j->'o' is null then
      select * into r from "public"."holdfast_lease" where key = k for update skip locked;
      us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
      if found then
        if not r.more and (r.claim = '' or r.expires_us <= us) and r.last_ended <> c and r.token < 9007199254740990 then
          r.token := greatest(r.token + 1, us);
          update "public"."holdfast_lease" set token = r.token, claim = c, holder = h, ttl_ms = ttl, granted_us = us, expires_us = us + ttl * 1000,
            revoked = false, changes = r.changes + 1, meta = null
          where key = k;
          plain := '[' || r.token || ']';
          return;
        end if;
      else
        perform set_config('lock_timeout', wait, true); -- of another who makes the same row
        insert into "public"."holdfast_lease" (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes)
        select k, greatest(us, pruned_token + 1), c, h, ttl, us, us + ttl * 1000, 1 from "public"."holdfast_lease_meta"
        on conflict do nothing returning token into r.token;
        if found then
          plain := '[' || r.token || ']';
          return;
        end if;
      end if;
    end if;
    perform set_config('lock_timeout', wait, true);
    plain := '[null]';
    rest := jsonb_build_object('0', "public"."holdfast_lease_v1_acquire_one"(k, c, h, ttl, (j->'p'->>0)::bigint, coalesce(j->'o'->0, '{}'), true));
    return;
  end if;

  select p.places, p.tokens into places, tokens from "public"."holdfast_lease_v1_acquire_plain"(j) p;
  if cardinality(places) is distinct from n then
    given := tokens;
    tokens := array_fill(null::bigint, array[n]);
    for i in 1..coalesce(cardinality(places), 0) loop
      tokens[places[i]] := given[i];
    end loop;
    perform set_config('lock_timeout', wait, true); -- of others who make the same rows
    tokens := "public"."holdfast_lease_v1_acquire_new"(j, tokens);
  end if;
  if array_position(tokens, null) is not null then
    for i in select place from generate_series(1, n) place where tokens[place] is null order by (j->'k'->>(place - 1)) collate "C" loop
      answer := "public"."holdfast_lease_v1_acquire_one"(j->'k'->>(i - 1), j->'c'->>(i - 1), j->'h'->>(i - 1), (j->'t'->>(i - 1))::bigint,
        (j->'p'->>(i - 1))::bigint, coalesce(nullif(j->'o'->(i - 1), 'null'), '{}'), false);
      answers := jsonb_set(answers, array[(i - 1)::text], coalesce(answer, '[-7]'));
    end loop;
    rest := answers;
  end if;
  plain := array_to_json(tokens);
end $body$;

create or replace function "public"."holdfast_lease_v1_renew_plain"(j jsonb, out places int[]) language plpgsql set enable_seqscan = off set enable_indexonlyscan = off set enable_hashjoin = off set enable_mergejoin = off set jit = off as $body$
begin
  with renewed as (
    update "public"."holdfast_lease" l set expires_us = greatest(a.expires_us, a.us + a.t::bigint * 1000)
    from (
      select *, (extract(epoch from clock_timestamp()) * 1000000)::bigint as us from (
        select l.claim, l.expires_us, l.revoked, asked.* from rows from (
          jsonb_array_elements_text(j->'k'), jsonb_array_elements_text(j->'c'), jsonb_array_elements_text(j->'t'))
          with ordinality as asked (k, c, t, i)
        join "public"."holdfast_lease" l on l.key = any(array[asked.k]) for no key update of l skip locked
      ) locked
    ) a
    where l.key = any(array[a.k]) and a.claim = a.c and a.us < a.expires_us and not a.revoked
    returning a.i
  )
  select array_agg(i) into places from renewed;
end $body$;

create or replace function "public"."holdfast_lease_v1_renew"(ops text, wait text, out plain text, out rest text) language plpgsql as $body$
declare
  j jsonb := ops;
  n int := jsonb_array_length(j->'k');
  places int[];
  done int[];
  i int;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  if n = 1 then
    perform set_config('lock_timeout', wait, true);
    plain := '[' || "public"."holdfast_lease_v1_renew_one"(j->'k'->>0, j->'c'->>0, (j->'t'->>0)::bigint, true) || ']';
    return;
  end if;
  places := "public"."holdfast_lease_v1_renew_plain"(j);
  if cardinality(places) = n then
    plain := array_to_json(array_fill(1, array[n]));
    return;
  end if;
  done := array_fill(null::int, array[n]);
  for i in 1..coalesce(cardinality(places), 0) loop
    done[places[i]] := 1;
  end loop;
  for i in select place from generate_series(1, n) place where done[place] is null loop
    done[i] := "public"."holdfast_lease_v1_renew_one"(j->'k'->>(i - 1), j->'c'->>(i - 1), (j->'t'->>(i - 1))::bigint, false);
  end loop;
  plain := array_to_json(done);
end $body$;

create or replace function "public"."holdfast_lease_v1_release_plain"(j jsonb, out places int[]) language plpgsql set enable_seqscan = off set enable_indexonlyscan = off set enable_hashjoin = off set enable_mergejoin = off set jit = off as $body$
begin
  with released as (
    update "public"."holdfast_lease" l set claim = '', expires_us = a.us, revoked = false, last_ended = a.c
    from (
      select *, (extract(epoch from clock_timestamp()) * 1000000)::bigint as us from rows from (
        jsonb_array_elements_text(j->'k'), jsonb_array_elements_text(j->'c')) with ordinality as asked (k, c, i)
    ) a
    where l.key = any(array[a.k]) and l.claim = a.c and a.us < l.expires_us and not l.more and (l.xmax = 0 or l.xmax = l.xmin)
    returning a.i
  )
  select array_agg(i) into places from released;
end $body$;

create or replace function "public"."holdfast_lease_v1_release"(ops text, wait text, out plain text, out rest text) language plpgsql as $body$
declare
  j jsonb := ops;
  n int := jsonb_array_length(j->'k');
  k text := j->'k'->>0;
  c text := j->'c'->>0;
  places int[];
  done int[];
  us bigint;
  i int;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  perform set_config('synchronous_commit', 'off', true); -- of this transaction
  perform set_config('lock_timeout', wait, true);
  if n = 1 then
    us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
    update "public"."holdfast_lease" l set claim = '', expires_us = us, revoked = false, last_ended = c
    where l.key = k and l.claim = c and us < l.expires_us and not l.more and (l.xmax = 0 or l.xmax = l.xmin);
    if found then
      plain := '[1]';
      return;
    end if;
    plain := '[' || "public"."holdfast_lease_v1_release_one"(k, c, true) || ']';
    return;
  end if;
  places := "public"."holdfast_lease_v1_release_plain"(j);
  if cardinality(places) = n then
    plain := array_to_json(array_fill(1, array[n]));
    return;
  end if;
  done := array_fill(null::int, array[n]);
  for i in 1..coalesce(cardinality(places), 0) loop
    done[places[i]] := 1;
  end loop;
  for i in select place from generate_series(1, n) place where done[place] is null order by (j->'k'->>(place - 1)) collate "C" loop
    done[i] := "public"."holdfast_lease_v1_release_one"(j->'k'->>(i - 1), j->'c'->>(i - 1), false);
  end loop;
  plain := array_to_json(done);
end $body$;

create or replace function "public"."holdfast_lease_v1_withdraw"(k text, c text, keep_ms bigint, wait text, out plain text) language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  perform set_config('lock_timeout', wait, true);
  r := "public"."holdfast_lease_v1_lock"(k, true);
  us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  r := "public"."holdfast_lease_v1_forget"(r, c, us, keep_ms, false);
  r := "public"."holdfast_lease_v1_freed"(r, us);
  perform "public"."holdfast_lease_v1_write"(r);
  plain := '1';
end $body$;

create or replace function "public"."holdfast_lease_v1_record"(r "public"."holdfast_lease", us bigint) returns text language sql as $body$
  select json_build_array(r.key, r.claim <> '' and us < r.expires_us, r.holder, r.claim, r.token, r.ttl_ms,
    case when r.claim <> '' and us < r.expires_us then (r.expires_us - us + 999) / 1000 else 0 end,
    case when r.claim <> '' and us < r.expires_us then greatest(0, us - r.granted_us) / 1000 else 0 end,
    r.changes, r.revoked, r.meta,
    (select json_agg(json_build_array(holder, greatest(0, us - since_us) / 1000) order by place) from "public"."holdfast_lease_waiter"
      where key = r.key and fresh_us > us))::text
$body$;

create or replace function "public"."holdfast_lease_v1_revoke"(k text, force boolean, keep_ms bigint, wait text, out plain text) language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  perform set_config('lock_timeout', wait, true);
  plain := 'null';
  select * into r from "public"."holdfast_lease" where key = k for no key update;
  us := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  if not found or r.claim = '' or us >= r.expires_us then return; end if;
  plain := "public"."holdfast_lease_v1_record"(r, us);
  if force then
    r := "public"."holdfast_lease_v1_forget"(r, r.claim, us, keep_ms, true);
    r := "public"."holdfast_lease_v1_freed"(r, us);
  else
    r.revoked := true;
  end if;
  perform "public"."holdfast_lease_v1_write"(r);
end $body$;

create or replace function "public"."holdfast_lease_v1_look"(k text, c text, wait text, out plain text) language plpgsql as $body$
declare
  r "public"."holdfast_lease";
  us bigint;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  perform set_config('lock_timeout', wait, true);
  select * into r from "public"."holdfast_lease" where key = k for no key update;
  plain := '1';
  if not found or r.watched or exists (select from "public"."holdfast_lease_waiter" where key = k and claim = c) then return; end if;
  r.watched := true;
  r.more := true;
  perform "public"."holdfast_lease_v1_write"(r);
end $body$;

create or replace function "public"."holdfast_lease_v1_prune"(after text, older_ms bigint, most int, out plain text) language plpgsql set enable_seqscan = off set enable_indexonlyscan = off set enable_hashjoin = off set enable_mergejoin = off set jit = off as $body$
declare
  us bigint := (extract(epoch from clock_timestamp()) * 1000000)::bigint;
  last text;
  forgotten text[];
  biggest bigint;
begin
  if current_setting('transaction_isolation') <> 'read committed' then return; end if;
  select max(key) into last from (select key from "public"."holdfast_lease" where key > after order by key limit most) page;
  perform from "public"."holdfast_lease_meta" for no key update;
  with old as materialized (
    select l.key, l.token from "public"."holdfast_lease" l
    where l.key > after and l.key <= last and not (l.claim <> '' and us < l.expires_us) and l.expires_us <= us - older_ms * 1000
      and l.token <= us -- one ahead of the clock is kept until the clock has passed it
      and not exists (select from "public"."holdfast_lease_waiter" where key = l.key and fresh_us > us)
      and not exists (select from "public"."holdfast_lease_ended" where key = l.key and until_us > us)
    for update of l skip locked
  )
  select array_agg(key), max(token) into forgotten, biggest from old;
  if forgotten is not null then
    update "public"."holdfast_lease_meta" set pruned_token = greatest(pruned_token, biggest);
    delete from "public"."holdfast_lease_waiter" where key = any(forgotten);
    delete from "public"."holdfast_lease_ended" where key = any(forgotten);
    delete from "public"."holdfast_lease" where key = any(forgotten);
  end if;
  plain := json_build_array(coalesce(cardinality(forgotten), 0), last);
end $body$;

commit;

-- Holdfast: records, version 1
begin;
select set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended('holdfast "public"."holdfast_record"', 0));
do $do$ begin
  if to_regnamespace('"public"') is null then execute 'create schema "public"'; end if;
end $do$;
create table if not exists "public"."holdfast_record" (
  key text collate "C" primary key,
  state smallint not null,
  fingerprint text collate "C" not null,
  claim text collate "C" not null,
  holder text not null,
  token bigint not null,
  attempt int not null,
  after_unknown boolean not null,
  term_us bigint not null,
  keep_us bigint not null,
  end_text text
) with (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.1);
commit;

create table public.reports (id text primary key, fence bigint);
select set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended('holdfast_fence', 0));
do $do$ begin
  if to_regnamespace('"public"') is null then execute 'create schema "public"'; end if;
end $do$;
create table if not exists "public"."holdfast_fence" (
  resource text collate "C" primary key,
  token bigint not null,
  claim text not null
) with (fillfactor = 70);
create or replace function "public".holdfast_fence() returns trigger language plpgsql as $body$
declare
  before bigint := (to_jsonb(old)->>tg_argv[0])::bigint;
  after bigint := (to_jsonb(new)->>tg_argv[0])::bigint;
begin
  if before is not null and (after is null or after < before) then
    raise exception 'stale token %: this row of % has been written under token %', after, tg_table_name, before
      using errcode = 'HF001', hint = 'a later holder of the lease has written: stop this work';
  end if;
  return new;
end $body$;

do 'begin
  perform "fence" from "public"."reports" limit 0;
  if exists (select from pg_trigger where tgrelid = ''"public"."reports"''::regclass and tgname = ''holdfast_fence'') then
    drop trigger holdfast_fence on "public"."reports";
  end if;
  create trigger holdfast_fence before update on "public"."reports" for each row execute function "public".holdfast_fence(''fence'');
end';

delete from public.holdfast_lease_meta;
INSERT INTO public.holdfast_fence (resource, token, claim) VALUES ('held', 1797832469669178, 'holder');
INSERT INTO public.holdfast_lease (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes, revoked, more, watched, reserved_us, last_ended, meta) VALUES ('held', 1797832469669178, 'holder', 'host:holder', 2207520000000, 1797832469669178, 4005352469669178, 2, false, true, false, 0, 'earlier', '{"job":"nightly","tries":[1,2.5,null]}');
INSERT INTO public.holdfast_lease (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes, revoked, more, watched, reserved_us, last_ended, meta) VALUES ('revoked', 1797832469715736, 'holder', 'host:holder', 2207520000000, 1797832469715736, 4005352469715736, 1, true, false, false, 0, '', NULL);
INSERT INTO public.holdfast_lease (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes, revoked, more, watched, reserved_us, last_ended, meta) VALUES ('É "{x}" ''it''''s'' \ 😀', 1797832469726944, 'holder', 'host:holder', 2207520000000, 1797832469726944, 4005352469726944, 1, false, false, false, 0, '', NULL);
INSERT INTO public.holdfast_lease (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes, revoked, more, watched, reserved_us, last_ended, meta) VALUES ('free', 1797832469732902, '', 'host:earlier', 2207520000000, 1797832469732902, 1797832469746138, 1, false, false, false, 0, 'earlier', NULL);
INSERT INTO public.holdfast_lease_ended (key, claim, until_us, revoked) VALUES ('held', 'withdrawn', 4005352469571139, false);
INSERT INTO public.holdfast_lease_meta (one, version, pruned_token) VALUES (true, 1, 1797832469503205);
INSERT INTO public.holdfast_lease_waiter (key, place, claim, holder, since_us, poll_ms, fresh_us) VALUES ('held', 1, 'first', 'host:first', 1797832469701353, 2207520000000, 6212872469701353);
INSERT INTO public.holdfast_lease_waiter (key, place, claim, holder, since_us, poll_ms, fresh_us) VALUES ('held', 2, 'second', 'host:second', 1797832469713166, 2207520000000, 6212872469713166);
INSERT INTO public.holdfast_record (key, state, fingerprint, claim, holder, token, attempt, after_unknown, term_us, keep_us, end_text) VALUES ('paid', 2, 'h1-a', 'one', 'web:1', 1797832469765779, 1, false, 0, 4005352469788016, '{"receipt":"é 1"}');
INSERT INTO public.holdfast_record (key, state, fingerprint, claim, holder, token, attempt, after_unknown, term_us, keep_us, end_text) VALUES ('declined', 3, 'h1-a', 'one', 'web:1', 1797832469790974, 1, false, 0, 4005352469800955, '{"name":"CardDeclined","message":"no money"}');
INSERT INTO public.holdfast_record (key, state, fingerprint, claim, holder, token, attempt, after_unknown, term_us, keep_us, end_text) VALUES ('running', 1, 'h1-a', 'one', 'web:1', 1797832469802395, 1, false, 4005352469802398, 6212872469802399, NULL);
INSERT INTO public.reports (id, fence) VALUES ('daily', 1797832469669178);
