// Acquires a batch of keys. The fast paths in this file grant only the common case: a request without options, for a
// key that is new, or is free and has no waiters, ended claims or watchers (`more` is false). acquire-one.ts decides
// all other requests. batch.ts explains the result columns `plain` and `rest`.
//
// A fast path locks the row FOR UPDATE, so it skips a key on which a transaction has called `fence.whileHeld`.
import { RESULT_CODE } from '../../../shared/result-codes.js'
import { commentedNumber, sql } from '../../../shared/sql/routine-text.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { CLAIMS, HOLDERS, KEYS, OPTIONS, POLL_INTERVALS, SAME_KEY, TTLS } from './batch.js'
import { FORCE_INDEX_JOINS, FORCE_INDEX_LOOKUPS, REQUIRE_READ_COMMITTED, SET_LOCK_TIMEOUT } from './settings.js'

/** A token below this value can be raised and still be a safe integer in JavaScript. */
const RAISABLE_TOKEN_LIMIT = commentedNumber(Number.MAX_SAFE_INTEGER - 1, '2^53 - 2')

/** Turns the parallel JSON arrays in the variable `batch` into one row for each request. `ordinal` counts from 1. */
const SELECT_REQUESTS = sql`
select ordinal, key, claim, holder, ttl_text::bigint as ttl_ms
from rows from (
  jsonb_array_elements_text(${KEYS}),
  jsonb_array_elements_text(${CLAIMS}),
  jsonb_array_elements_text(${HOLDERS}),
  jsonb_array_elements_text(${TTLS})
) with ordinality as request (key, claim, holder, ttl_text, ordinal)
`

const HAS_NO_OPTIONS = `${OPTIONS}->(ordinal::int - 1) is null or ${OPTIONS}->(ordinal::int - 1) = 'null'`

/**
 * A locked row is skipped, so it looks like a new key, but its insert then does nothing.
 *
 * Tokens must increase: each is the time in µs, but above the key's previous token. For a new row, it is above
 * `pruned_token`, the highest token of any deleted key. The test of `last_ended` keeps a delayed request from
 * reviving a claim that has ended.
 */
const ACQUIRE_SINGLE_KEY = sql`
-- A single key has its own statements, which take a quarter less CPU time than those for batches.
if ${OPTIONS} is null then
  select * into key_row from {leases} where key = request_key for update skip locked;
  now_us := ${NOW_US_SQL};
  if found then
    -- As in acquire_plain.
    if not key_row.more
      and (key_row.claim = '' or key_row.expires_us <= now_us)
      and key_row.last_ended <> request_claim
      and key_row.token < ${RAISABLE_TOKEN_LIMIT}
    then
      key_row.token := greatest(key_row.token + 1, now_us);
      update {leases} set
        token = key_row.token,
        claim = request_claim,
        holder = request_holder,
        ttl_ms = request_ttl_ms,
        granted_us = now_us,
        expires_us = now_us + request_ttl_ms * 1000,
        revoked = false,
        changes = key_row.changes + 1,
        meta = null
      where key = request_key;
      plain := '[' || key_row.token || ']';
      return;
    end if;
  else
    -- As in acquire_new. The insert may wait for another insert of the same key.
    ${SET_LOCK_TIMEOUT}
    insert into {leases} (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes)
    select
      request_key, greatest(now_us, pruned_token + 1), request_claim, request_holder,
      request_ttl_ms, now_us, now_us + request_ttl_ms * 1000, 1
    from {meta}
    on conflict do nothing
    returning token into key_row.token;
    if found then
      plain := '[' || key_row.token || ']';
      return;
    end if;
  end if;
end if;

${SET_LOCK_TIMEOUT}
plain := '[null]';
rest := jsonb_build_object('0', {function:acquire_one}(
  request_key,
  request_claim,
  request_holder,
  request_ttl_ms,
  (${POLL_INTERVALS}->>0)::bigint,
  coalesce(${OPTIONS}->0, '{}'),
  true -- may_wait
));
`

export const ACQUIRE_FUNCTIONS = sql`
-- acquire of protocol.ts, for a batch in which no key occurs twice.
create or replace function {function:acquire}(ops text, wait text, out plain text, out rest text)
language plpgsql ${FORCE_INDEX_LOOKUPS} as $body$
declare
  lock_wait_ms alias for wait;
  batch jsonb := ops;
  batch_size int := jsonb_array_length(${KEYS});
  request_key text := ${KEYS}->>0;
  request_claim text := ${CLAIMS}->>0;
  request_holder text := ${HOLDERS}->>0;
  request_ttl_ms bigint := ${TTLS}->>0;
  granted_ordinals int[];
  tokens bigint[];
  granted_tokens bigint[];
  answers jsonb := '{}';
  answer jsonb;
  key_row {leases};
  now_us bigint;
  ordinal int;
begin
  ${REQUIRE_READ_COMMITTED}
  if batch_size = 1 then
    ${ACQUIRE_SINGLE_KEY}
    return;
  end if;

  -- First the free keys.
  select granted.places, granted.tokens into granted_ordinals, tokens
  from {function:acquire_plain}(batch) granted;

  -- Then the new keys. From here on, tokens has one element for each request, which is null until it is granted.
  if cardinality(granted_ordinals) is distinct from batch_size then
    granted_tokens := tokens;
    tokens := array_fill(null::bigint, array[batch_size]);
    for entry in 1..coalesce(cardinality(granted_ordinals), 0) loop
      tokens[granted_ordinals[entry]] := granted_tokens[entry];
    end loop;
    -- The inserts may wait for other inserts of the same keys.
    ${SET_LOCK_TIMEOUT}
    tokens := {function:acquire_new}(batch, tokens);
  end if;

  -- Then the remaining requests, in the order of their keys.
  if array_position(tokens, null) is not null then
    for ordinal in
      select candidate from generate_series(1, batch_size) candidate
      where tokens[candidate] is null
      order by (${KEYS}->>(candidate - 1)) collate "C"
    loop
      answer := {function:acquire_one}(
        ${KEYS}->>(ordinal - 1),
        ${CLAIMS}->>(ordinal - 1),
        ${HOLDERS}->>(ordinal - 1),
        (${TTLS}->>(ordinal - 1))::bigint,
        (${POLL_INTERVALS}->>(ordinal - 1))::bigint,
        coalesce(nullif(${OPTIONS}->(ordinal - 1), 'null'), '{}'),
        false -- may_wait
      );
      answers := jsonb_set(answers, array[(ordinal - 1)::text], coalesce(answer, '[${RESULT_CODE.locked}]' /* locked */));
    end loop;
    rest := answers;
  end if;
  plain := array_to_json(tokens);
end $body$;

-- grant of protocol.ts, for the requests without options whose keys are free and have no waiters, ended claims or
-- watchers. Returns the ordinals and the tokens of the granted requests.
create or replace function {function:acquire_plain}(j jsonb, out places int[], out tokens bigint[])
language plpgsql
${FORCE_INDEX_JOINS}
as $body$
declare
  batch alias for j;
  granted_ordinals alias for places;
begin
  with granted as (
    update {leases} lease set
      token = greatest(request.old_token + 1, request.now_us),
      claim = request.claim,
      holder = request.holder,
      ttl_ms = request.ttl_ms,
      granted_us = request.now_us,
      expires_us = request.now_us + request.ttl_ms * 1000,
      revoked = false,
      changes = lease.changes + 1,
      meta = null
    from (
      -- The inner query locks a row, and then the outer query reads the clock.
      select *, ${NOW_US_SQL} as now_us
      from (
        select
          lease.token as old_token,
          lease.claim as old_claim,
          lease.expires_us as old_expires_us,
          lease.last_ended as old_last_ended,
          lease.more as old_more,
          request.*
        from (
          ${SELECT_REQUESTS}
          where ${HAS_NO_OPTIONS}
        ) request
        join {leases} lease on ${SAME_KEY}
        for update of lease skip locked
      ) locked
    ) request
    where ${SAME_KEY}
      and not request.old_more
      and (request.old_claim = '' or request.old_expires_us <= request.now_us)
      and request.old_last_ended <> request.claim
      and request.old_token < ${RAISABLE_TOKEN_LIMIT}
    returning request.ordinal, lease.token
  )
  select array_agg(ordinal), array_agg(token) into granted_ordinals, tokens
  from (select ordinal, token from granted order by ordinal) granted;
end $body$;

-- grant of protocol.ts, for the requests without options whose keys have no row. Fills in their tokens.
create or replace function {function:acquire_new}(j jsonb, inout tokens bigint[])
language plpgsql
${FORCE_INDEX_JOINS}
as $body$
declare
  batch alias for j;
  tokens_by_key jsonb;
begin
  with undecided as materialized (
    ${SELECT_REQUESTS}
    where (${HAS_NO_OPTIONS})
      and tokens[ordinal] is null
  ), inserted as (
    insert into {leases} as lease (key, token, claim, holder, ttl_ms, granted_us, expires_us, changes)
    select
      request.key, greatest(store.now_us, store.pruned_token + 1), request.claim, request.holder,
      request.ttl_ms, store.now_us, store.now_us + request.ttl_ms * 1000, 1
    from undecided request
    cross join (
      -- The offset keeps this query from being inlined, so that all columns of a row get the same time.
      select pruned_token, ${NOW_US_SQL} as now_us
      from {meta} offset 0
    ) store
    where not exists (select from {leases} lease where ${SAME_KEY})
    order by request.key collate "C" -- Batches that insert in the same order cannot deadlock.
    on conflict do nothing
    returning key, token
  )
  select jsonb_object_agg(key, token) into tokens_by_key from inserted;

  if tokens_by_key is null then
    return;
  end if;
  for ordinal in 1..cardinality(tokens) loop
    if tokens[ordinal] is null then
      tokens[ordinal] := (tokens_by_key->>(${KEYS}->>(ordinal - 1)))::bigint;
    end if;
  end loop;
end $body$;
`
