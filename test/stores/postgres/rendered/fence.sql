do 'begin
  perform set_config(''client_min_messages'', ''warning'', true), pg_advisory_xact_lock(hashtextextended(''holdfast_fence'', 0));
  if to_regnamespace(''"public"'') is null then
    begin create schema "public"; exception when duplicate_schema or unique_violation then null; end;
  end if;
end';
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
  if after is null and to_jsonb(new)->tg_argv[0] is null then
    raise exception 'the fence trigger of % cannot find its column %', tg_table_name, tg_argv[0]
      using errcode = '42703', hint = 'run the SQL of fence.trigger again with the new name of the column, or drop the trigger holdfast_fence';
  end if;
  if before is not null and (after is null or after < before) then
    raise exception 'stale token %: this row of % has been written under token %', after, tg_table_name, before
      using errcode = 'HF001', hint = 'a later holder of the lease has written: stop this work';
  end if;
  return new;
end $body$;
do 'begin
  if to_regproc(''"public".holdfast_4703523af6922223_installed'') is null then
    create function "public".holdfast_4703523af6922223_installed() returns void language sql as ''-- Lets Holdfast notice that its table was dropped.'';
  end if;
exception when insufficient_privilege or duplicate_function or unique_violation then null;
end';
do 'declare
  api text := (select string_agg(quote_ident(rolname), '', '') from pg_roles where rolname in (''anon'', ''anonymous'', ''authenticated''));
  before text := current_setting(''lock_timeout'');
  t regclass;
begin
  if api is null then return; end if;
  perform set_config(''lock_timeout'', ''200'', true);
  for t in select oid from pg_class where oid = any(array[to_regclass(''"public"."holdfast_fence"'')])
    and not relrowsecurity and exists (select from pg_roles where rolname in (''anon'', ''anonymous'', ''authenticated''))
    and pg_has_role(relowner, ''usage'')
  loop
    execute format(''revoke all on %s from %s'', t, api);
    execute format(''drop policy if exists holdfast on %s'', t);
    execute format(''create policy holdfast on %s using (current_user not in %s)'', t, ''(''''anon'''', ''''anonymous'''', ''''authenticated'''')'');
    execute format(''alter table %s enable row level security'', t);
  end loop;
  perform set_config(''lock_timeout'', before, true);
exception when lock_not_available then null;
end';
do 'begin
  if exists (select from pg_class where oid = any(array[to_regclass(''"public"."holdfast_fence"'')])
    and not relrowsecurity and exists (select from pg_roles where rolname in (''anon'', ''anonymous'', ''authenticated'')) and exists (select from pg_roles
    where rolname in (''anon'', ''anonymous'', ''authenticated'') and has_table_privilege(pg_roles.oid, pg_class.oid, ''select, insert, update, delete'')
      and has_schema_privilege(pg_roles.oid, relnamespace, ''usage''))) then
    raise ''Holdfast could not hide its tables from the HTTP API, because they are in use or belong to another role: run this again as their owner'';
  end if;
end';
