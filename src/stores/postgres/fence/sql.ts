// The statements of the fence's check. The lock on the resource's row makes the fence safe, also beside older versions
// of Holdfast. Advisory locks make it fair, and show in `pg_locks`:
//
// - The resource's lock. While a new holder waits for an exclusive row lock, Postgres keeps granting shared row locks.
//   Advisory locks are granted in order. The lock is shared only if the fence already has the grant's token.
// - The gate of a token. A waiting holder locks the gate of the stored token, which keeps that token's transactions
//   from passing it between two slices of its wait.
// - Two marks, with the halves of the transaction's token. They allow a later holder to end the transaction.
import { TRANSACTION_ID } from '../driver/application.js'
import { literal } from '../driver/names.js'
import { SET_IDLE_LIMIT } from '../driver/transaction.js'

/** The server's lock table is small. So a transaction's further resources get only the row lock. */
const ADVISORY_RESOURCES_MAX = 64
/** The lower 31 bits, since each half of a mark is an `int`. */
const HALF = 2 ** 31 - 1

/** The ids of the resources whose advisory lock this transaction has. */
const HELD_TEXT = "current_setting('holdfast.fences', true)"
const HELD = `string_to_array(coalesce(${HELD_TEXT}, ''), ' ')`
/** `HOLD` and `MARK` read the resource's `id`. `MARK` also reads the token in the second parameter. */
const HOLD = `set_config('holdfast.fences', concat_ws(' ', nullif(${HELD_TEXT}, ''), id), true)`
const MARK = `pg_try_advisory_xact_lock_shared(((id >> 32) & ${HALF})::int, ($2::bigint >> 31)::int)
    and pg_try_advisory_xact_lock_shared((id & ${HALF})::int, ($2::bigint & ${HALF})::int)`

const CAN_WAIT = "has_language_privilege('plpgsql', 'usage')"
const IS_READ_COMMITTED = "current_setting('transaction_isolation') = 'read committed'"

/** Tests a gate without keeping a lock. A lock of the transaction could not be released again. */
const isOpen = (gate: string) =>
  `case when pg_try_advisory_lock_shared(${gate}) then pg_advisory_unlock_shared(${gate}) else false end`

const msOf = (setting: string) => `(1000 * extract(epoch from current_setting('${setting}')::interval))::bigint::text`
const block = (code: string) => `do ${literal(code)}`

const ON_TIMEOUT = {
  lock: 'raise;',
  statement: "raise query_canceled using message = 'canceling statement due to statement timeout';",
}

export interface FenceSql {
  /** Parameters: resource, token, claim. Raises the token, and always returns one row. */
  readonly statement: string
  /** Like `statement`. It does nothing unless the fourth parameter is the `TRANSACTION_ID`. */
  readonly raise: string
  /** Like `raise`, but writes nothing. It returns no row if the stored token is missing or lower than the grant's. */
  readonly shared: string
  /**
   * Parameters: resource, token, claim. The check's first step, which the server plans much faster than `attempt`. It
   * takes the exclusive locks if the check needs them and they are free. At READ COMMITTED, it then raises the token,
   * and returns the expression `result` if the grant is admitted. It can wait only for a new, uncommitted row whose
   * transaction has no advisory lock.
   */
  uncontended(isSafe: string, how: { isConcurrent: boolean; isOwn: boolean }, result: string): string
  /**
   * Parameters: resource, token, and `shared` or `exclusive`. Takes the locks that are free, and never waits. It
   * leaves its parameters in a setting for `wait`. With `shared`, it leaves the exclusive lock to `wait`, which can
   * release that lock again if the holder's first transaction has just committed.
   */
  attempt(isSafe: string): string
  /**
   * Waits for the locks of the latest `attempt`. A timeout rolls back only this statement, unless `failsAs` names the
   * application's limit that has been reached. A new resource gets a row with the token 0, which `raise` then raises.
   */
  wait(ms: number, failsAs: keyof typeof ON_TIMEOUT | undefined): string
  /** Parameter: resource. Returns pid, role, token, state, the time of that state, and its age in ms. */
  readonly blockers: string
}

export function fenceSql(table: string): FenceSql {
  const ID = `hashtextextended(${literal(table)} || $1::text, 0)`
  const IS_SAME = `${TRANSACTION_ID} = $4::text`

  const raise = (where: string) => `with asked (resource, token, claim) as (values ($1::text, $2::bigint, $3::text)),
admitted as (
  insert into ${table} as f (resource, token, claim) select * from asked${where}
  on conflict (resource) do update set token = greatest(f.token, excluded.token),
    claim = case when excluded.token > f.token then excluded.claim else f.claim end
  returning resource, token, claim
)
select f.resource, f.token::text as admitted, asked.token::text as asked, f.token = asked.token and f.claim = asked.claim as ok
from admitted f, asked`

  return {
    statement: raise(''),
    raise: raise(` where ${IS_SAME}`),
    shared: `select resource, token::text as admitted, $2::text as asked, token = $2::bigint and claim = $3 as ok
from ${table} where resource = $1 and token >= $2::bigint and ${IS_SAME} for share`,

    // Only `case` fixes the order of evaluation. Its `else` is for a new resource. `offset 0` computes the id once.
    uncontended: (isSafe, { isConcurrent, isOwn }, result) => `insert into ${table} as f (resource, token, claim)
select $1::text, $2::bigint, $3::text from (select ${ID} as id${isOwn ? `, ${SET_IDLE_LIMIT}` : ''} offset 0) asked
where case when cardinality(${HELD}) >= ${ADVISORY_RESOURCES_MAX} or strpos(${HELD_TEXT}, id::text) > 0 then false
  when case (select ${isConcurrent ? 'token >= $2' : 'false'} from ${table} where resource = $1)
    when true then false
    when false then case when pg_try_advisory_xact_lock(id)
      then exists (select from ${table} where resource = $1 for no key update skip locked) end
    else pg_try_advisory_xact_lock(id) end
  then case when ${HOLD} is not null then case when ${IS_READ_COMMITTED} and ${isSafe} then ${MARK} end end end
on conflict (resource) do update set token = $2, claim = $3 where f.token < $2 or f.token = $2 and f.claim = $3
returning ${result} as result`,

    attempt: (isSafe) => `with asked as materialized (
  select ${ID} as id, $2::bigint as token, ${isSafe} as is_safe,
    $3::text = 'shared' and exists (select from ${table} where resource = $1::text and token >= $2::bigint) as is_shared,
    ${ID}::text = any(${HELD}) as is_held, cardinality(${HELD}) < ${ADVISORY_RESOURCES_MAX} as has_room
), tried as materialized (
  select *, case when not (is_held or has_room) then true
    when not (is_shared or is_held) and $3::text = 'shared' and ${CAN_WAIT} then false
    when not is_shared then pg_try_advisory_xact_lock(id)
    when is_held or ${isOpen('id # token')} then pg_try_advisory_xact_lock_shared(id)
    else false end as is_taken
  from asked
)
select ${TRANSACTION_ID} as id,
  case when not is_taken then 'blocked'
    when case when is_shared then exists (select from ${table} where resource = $1::text for share skip locked)
      else exists (select from ${table} where resource = $1::text for no key update skip locked) end then 'locked'
    when ${CAN_WAIT} then 'row' else 'locked' end as state,
  case when is_shared then 'shared' when ${IS_READ_COMMITTED} then 'exclusive' else 'outdated' end as kind,
  is_safe::text as is_safe, ${msOf('lock_timeout')} as lock_ms, ${msOf('statement_timeout')} as statement_ms,
  (has_room and not is_held)::text as first_step_failed,
  case when is_safe and (is_held or has_room) then ${MARK} end::text as marks,
  case when is_taken and has_room and not is_held then length(${HOLD}) end as held,
  length(set_config('holdfast.request',
    array[$1::text, token::text, $3::text, case when is_held or has_room then id::text end]::text, true)) as request,
  case when ${IS_READ_COMMITTED} then false
    else exists (select from ${table} f where f.resource = $1::text and f.token < tried.token) end::text as is_handover
from tried`,

    wait: (ms, failsAs) =>
      block(`declare
  asked text[] := nullif(current_setting('holdfast.request', true), '')::text[];
  own bigint := asked[2];
  id bigint := asked[4];
  own_limit text := current_setting('lock_timeout');
  stored bigint := (select f.token from ${table} f where f.resource = asked[1]);
begin
  if asked is null then return; end if;
  if stored < own then perform pg_try_advisory_xact_lock(id # stored); end if;
  begin
    perform set_config('lock_timeout', '${ms}', true);
    if asked[3] = 'shared' and stored >= own then
      if not (id::text = any(${HELD}) or ${isOpen('id # own')}) then
        perform pg_advisory_xact_lock_shared(id # own);
        raise sqlstate 'HF002';
      end if;
      perform pg_advisory_xact_lock_shared(id);
      perform from ${table} f where f.resource = asked[1] for share;
    else
      perform pg_advisory_xact_lock(id);
      if asked[3] = 'shared' and exists (select from ${table} f where f.resource = asked[1] and f.token >= own) then
        raise sqlstate 'HF002';
      end if;
      insert into ${table} (resource, token, claim) values (asked[1], 0, '') on conflict do nothing;
      perform from ${table} f where f.resource = asked[1] for no key update;
    end if;
    if not id::text = any(${HELD}) then perform ${HOLD}; end if;
    perform set_config('lock_timeout', own_limit, true);
  exception
    when sqlstate 'HF002' then null;
    when lock_not_available then ${failsAs === undefined ? 'null;' : ON_TIMEOUT[failsAs]}
  end;
end`),

    // An older Holdfast has only the row lock, which `pg_locks` does not show. The row names its transaction, except
    // while the row is new or shared. All unmarked users of the table are then suspects.
    //
    // A client that froze between the messages of one statement leaves its backend active, but `stalled`.
    blockers: `with locks as materialized (
  select * from pg_locks where pid <> pg_backend_pid()
    and (database is null or database = (select oid from pg_database where datname = current_database()))
), advisory as (
  select pid, objsubid as form, classid::bigint as high, objid::bigint as low from locks where locktype = 'advisory' and granted
), found as (
  select pid, true as is_holder from advisory where form = 1 and ((high << 32) | low) = ${ID}
  union all select pid, true from locks
    where granted and transactionid = (select xmax from ${table} where resource = $1::text)
  union all select pid, false from locks
    where granted and relation = ${literal(table)}::regclass and mode in ('RowShareLock', 'RowExclusiveLock')
      and pid not in (select pid from advisory where form = 2 union all select pid from locks where not granted)
), blockers as (
  select pid, bool_or(is_holder) and pid not in (select pid from locks where not granted) as is_holder from found group by pid
)
select b.pid::text as pid, case when is_holder then 'holder' else 'suspect' end as kind,
  (((select max(low) from advisory m where m.pid = b.pid and form = 2 and high = ((${ID} >> 32) & ${HALF})) << 31)
    | (select max(low) from advisory m where m.pid = b.pid and form = 2 and high = (${ID} & ${HALF})))::text as token,
  case when state_change is null then 'hidden' when state like 'idle in transaction%' then 'idle'
    when wait_event = 'ClientRead' and query !~* 'stdin' then 'stalled' else 'active' end as state,
  extract(epoch from state_change)::text as since,
  floor(1000 * extract(epoch from clock_timestamp() - state_change))::bigint::text as ms
from blockers b join pg_stat_activity a on a.pid = b.pid order by b.pid`,
  }
}

/**
 * Ends a backend if its state has not changed `since` it was inspected. It is then still idle in the same transaction,
 * with the same token. `READ_ENDED` returns the outcome.
 */
export const endSql = (pid: number, since: string): string =>
  block(`begin
  perform pg_stat_clear_snapshot();
  perform pg_terminate_backend(pid) from pg_stat_activity
    where pid = ${pid} and wait_event = 'ClientRead' and extract(epoch from state_change)::text = ${literal(since)};
  perform set_config('holdfast.ended', case when found then 'ended' else 'changed' end, true);
exception when insufficient_privilege then
  perform set_config('holdfast.ended', 'denied', true);
end`)

export const READ_ID = `select ${TRANSACTION_ID} as id`
export const READ_ENDED = "select current_setting('holdfast.ended') as outcome"

/** Fails as Postgres does when a snapshot is too old for a write, so that the application's retry applies. */
export const FAIL_AS_OUTDATED = block(
  "begin raise serialization_failure using message = 'could not serialize access: the previous holder may have committed after this transaction began'; end",
)
