-- acquire
select * from "public"."holdfast_lease_v2_acquire"($1, $2) where (true or exists (select ctid from "public"."holdfast_lease_waiter" group by "public"."holdfast_lease_waiter".key, "public"."holdfast_lease_waiter".claim)) and (true or exists (select ctid from "public"."holdfast_lease" group by "public"."holdfast_lease".key)) and (true or exists (select ctid from "public"."holdfast_lease_meta" group by "public"."holdfast_lease_meta".one)) and (true or exists (select ctid from "public"."holdfast_lease_holder" group by "public"."holdfast_lease_holder".key, "public"."holdfast_lease_holder".claim)) and (true or exists (select ctid from "public"."holdfast_lease_ended" group by "public"."holdfast_lease_ended".key, "public"."holdfast_lease_ended".claim)) and (select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local');

-- renew
select * from "public"."holdfast_lease_v2_renew"($1, $2) where (true or exists (select ctid from "public"."holdfast_lease_waiter" group by "public"."holdfast_lease_waiter".key, "public"."holdfast_lease_waiter".claim)) and (true or exists (select ctid from "public"."holdfast_lease" group by "public"."holdfast_lease".key)) and (true or exists (select ctid from "public"."holdfast_lease_meta" group by "public"."holdfast_lease_meta".one)) and (true or exists (select ctid from "public"."holdfast_lease_holder" group by "public"."holdfast_lease_holder".key, "public"."holdfast_lease_holder".claim)) and (true or exists (select ctid from "public"."holdfast_lease_ended" group by "public"."holdfast_lease_ended".key, "public"."holdfast_lease_ended".claim)) and (select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local');

-- final renewal
with renewed as (
      update "public"."holdfast_lease" set expires_us = (extract(epoch from clock_timestamp()) * 1000000)::bigint + $3::bigint * 1000, ttl_ms = $3::bigint
      where key = $1 and claim = $2 and expires_us > (extract(epoch from clock_timestamp()) * 1000000)::bigint and not revoked and (select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local') returning key
    )
    select (select pg_notify($4, '!' || claim) from (select claim from "public"."holdfast_lease_waiter" where key = $1 order by place limit 1) head)
    from renewed;

-- release
select * from "public"."holdfast_lease_v2_release"($1, $2) where (true or exists (select ctid from "public"."holdfast_lease_waiter" group by "public"."holdfast_lease_waiter".key, "public"."holdfast_lease_waiter".claim)) and (true or exists (select ctid from "public"."holdfast_lease" group by "public"."holdfast_lease".key)) and (true or exists (select ctid from "public"."holdfast_lease_meta" group by "public"."holdfast_lease_meta".one)) and (true or exists (select ctid from "public"."holdfast_lease_holder" group by "public"."holdfast_lease_holder".key, "public"."holdfast_lease_holder".claim)) and (true or exists (select ctid from "public"."holdfast_lease_ended" group by "public"."holdfast_lease_ended".key, "public"."holdfast_lease_ended".claim));

-- withdraw
select * from "public"."holdfast_lease_v2_withdraw"($1, $2, $3, $4) where (true or exists (select ctid from "public"."holdfast_lease_waiter" group by "public"."holdfast_lease_waiter".key, "public"."holdfast_lease_waiter".claim)) and (true or exists (select ctid from "public"."holdfast_lease" group by "public"."holdfast_lease".key)) and (true or exists (select ctid from "public"."holdfast_lease_meta" group by "public"."holdfast_lease_meta".one)) and (true or exists (select ctid from "public"."holdfast_lease_holder" group by "public"."holdfast_lease_holder".key, "public"."holdfast_lease_holder".claim)) and (true or exists (select ctid from "public"."holdfast_lease_ended" group by "public"."holdfast_lease_ended".key, "public"."holdfast_lease_ended".claim)) and (select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local');

-- revoke
select * from "public"."holdfast_lease_v2_revoke"($1, $2, $3, $4) where (true or exists (select ctid from "public"."holdfast_lease_waiter" group by "public"."holdfast_lease_waiter".key, "public"."holdfast_lease_waiter".claim)) and (true or exists (select ctid from "public"."holdfast_lease" group by "public"."holdfast_lease".key)) and (true or exists (select ctid from "public"."holdfast_lease_meta" group by "public"."holdfast_lease_meta".one)) and (true or exists (select ctid from "public"."holdfast_lease_holder" group by "public"."holdfast_lease_holder".key, "public"."holdfast_lease_holder".claim)) and (true or exists (select ctid from "public"."holdfast_lease_ended" group by "public"."holdfast_lease_ended".key, "public"."holdfast_lease_ended".claim)) and (select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local');

-- inspect
select (select "public"."holdfast_lease_v2_record"(lease, (extract(epoch from clock_timestamp()) * 1000000)::bigint) from "public"."holdfast_lease" lease
        where lease.key = wanted.key) as record
        from json_array_elements_text($1::text::json) with ordinality wanted (key, place) order by place;

-- list
select key, "public"."holdfast_lease_v2_record"(l, (extract(epoch from clock_timestamp()) * 1000000)::bigint) as record from "public"."holdfast_lease" l
    where key > $1 and key like $2 and key >= $4 and key < $5
      and ($3::boolean or more or (claim <> '' and expires_us > (extract(epoch from clock_timestamp()) * 1000000)::bigint))
    order by key limit 200;

-- prune
with start as materialized (
    select coalesce($3::text, (
  select coalesce((select key from "public"."holdfast_lease" where key < sample.key order by key desc offset $2::int / 2 limit 1), '')
  from (
    select key from "public"."holdfast_lease" tablesample system (least(100, 100.0 * $2::int / 8
      * current_setting('block_size')::int / greatest(1, pg_relation_size('"public"."holdfast_lease"'::regclass))))
    where expires_us <= (select (extract(epoch from clock_timestamp()) * 1000000)::bigint - $1::bigint * 1000) and token <= (select (extract(epoch from clock_timestamp()) * 1000000)::bigint) order by random() limit 1
  ) sample)) as after
  )
  select case when after is null then '[0,null]' else "public"."holdfast_lease_v2_prune"(after, $1::bigint, $2::int) end as plain
  from start, "public"."holdfast_lease_meta";
