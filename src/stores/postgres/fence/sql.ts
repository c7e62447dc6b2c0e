// The statements with which the fence checks a fencing token, in the order in which check.ts sends them. Most checks
// end after a fast path. The others attempt the locks, wait until an attempt succeeds, and then compare the tokens.
//
// test/stores/postgres/rendered/fence-statements.sql has the rendered SQL.
//
// Besides the resource's row and advisory lock, a check uses marks, which show its token to other sessions, and a
// token's gate, which a new holder closes to keep the old holder out. locks-sql.ts explains these locks, and
// README.md traces a takeover.
//
// Taking a lock is a side effect, and only `case` fixes the order in which Postgres evaluates conditions. In the
// decision tables, the first matching row applies. `table` is always a quoted name.
//
// The server plans each statement anew. A stored function could be missing, which would abort the application's
// transaction, so `admit` would have to look for it first. A named prepared statement that was planned for a small
// table keeps its full scan after the table has grown, and some poolers and ORMs do not support named statements.
import { TRANSACTION_ID_SQL } from '../driver/application-transaction.js'
import { quoteLiteral } from '../driver/names.js'
import { SET_IDLE_LIMIT_SQL } from '../driver/transaction.js'
import {
  ADD_HELD_ID_SQL,
  gateKeySql,
  HELD_IDS_SQL,
  IS_AT_LOCK_LIMIT_OR_HELD_SQL,
  IS_BELOW_LOCK_LIMIT_SQL,
  isGateOpenSql,
  resourceIdSql,
  SET_MARKS_SQL,
} from './locks-sql.js'

/** `waitForLocksSql` needs PL/pgSQL. Without it, the statement that compares the tokens waits for the row. */
const HAS_PLPGSQL_SQL = "has_language_privilege('plpgsql', 'usage')"
const IS_READ_COMMITTED_SQL = "current_setting('transaction_isolation') = 'read committed'"

export const doBlockSql = (code: string): string => `do ${quoteLiteral(code)}`

// Fast paths

export interface FastPathOptions {
  /** An SQL condition: the connection is guarded, so its client sends nothing more if the session is terminated. */
  readonly isGuardedSql: string
  /** Whether the lock is shared if the fence already has this token. */
  readonly isConcurrent: boolean
  /** Whether `fence.transaction` has opened the transaction. The statement then sets its idle limit. */
  readonly isOwnTransaction: boolean
  /** The expression to return if the grant is admitted. Otherwise the statement returns no row. */
  readonly resultSql: string
}

/** A subquery with the resource's `id`. `offset 0` computes the id once. */
function resourceIdSubquerySql(table: string, isOwnTransaction: boolean): string {
  const idleLimit = isOwnTransaction ? `, ${SET_IDLE_LIMIT_SQL}` : ''
  return `(select ${resourceIdSql(table)} as id${idleLimit} offset 0) asked`
}

/**
 * Parameters: resource, token, claim. The fast path of a concurrent check whose token was admitted before. It takes the
 * same locks as `tryLocksSql`, and never waits. The row is locked last, after the conditions. If the row has changed by
 * then, Postgres tests its new version.
 *
 * The token is compared before any lock is taken. Otherwise two transactions could take shared locks, both find that
 * they must raise the token, and deadlock. That remains possible while `prune` is deleting the row.
 *
 * | situation                                           | shared locks taken   | admitted |
 * | --------------------------------------------------- | -------------------- | -------- |
 * | the row is missing, or has another token or claim   | none                 | no       |
 * | the transaction has this advisory lock, or too many | none                 | no       |
 * | the connection is unguarded                         | none                 | no       |
 * | a new holder has closed this token's gate           | none                 | no       |
 * | the advisory lock is taken or awaited exclusively   | none                 | no       |
 * | the row is locked exclusively                       | advisory, marks      | no       |
 * | otherwise                                           | advisory, marks, row | yes      |
 */
export const sharedFastPathSql = (
  table: string,
  { isGuardedSql, isOwnTransaction, resultSql }: FastPathOptions,
): string =>
  `select ${resultSql} as result from ${table} f, ${resourceIdSubquerySql(table, isOwnTransaction)}
where resource = $1::text and case
  when token <> $2::bigint or claim <> $3::text then false
  when ${IS_AT_LOCK_LIMIT_OR_HELD_SQL} then false
  when not (${isGuardedSql}) then false
  when not ${isGateOpenSql('token')} then false
  when not pg_try_advisory_xact_lock_shared(id) then false
  when ${ADD_HELD_ID_SQL} is not null then ${SET_MARKS_SQL}
  end
for share of f skip locked`

/**
 * Parameters: resource, token, claim. The fast path of other checks, and the next step if `sharedFastPathSql` fails.
 * The server plans both much faster than `tryLocksSql`. It can wait only for a new, uncommitted row whose transaction
 * has no advisory lock.
 *
 * | situation                                             | exclusive locks taken | row                      |
 * | ----------------------------------------------------- | --------------------- | ------------------------ |
 * | the transaction has this advisory lock, or too many   | none                  | unchanged                |
 * | the check needs shared locks                          | none                  | unchanged                |
 * | another transaction has the advisory lock             | none                  | unchanged                |
 * | another transaction has the row                       | advisory              | unchanged                |
 * | above READ COMMITTED, or the connection is unguarded  | advisory, row         | unchanged                |
 * | otherwise                                             | advisory, row, marks  | written, unless stale    |
 */
export function exclusiveFastPathSql(
  table: string,
  { isGuardedSql, isConcurrent, isOwnTransaction, resultSql }: FastPathOptions,
): string {
  // Null for a new resource, which has no row to lock.
  const needsSharedLocks = `(select ${isConcurrent ? 'token >= $2' : 'false'} from ${table} where resource = $1)`
  const tryLockRow = `exists (select from ${table} where resource = $1 for no key update skip locked)`
  const takesExclusiveLocks = `case ${needsSharedLocks}
    when true then false
    when false then case when pg_try_advisory_xact_lock(id) then ${tryLockRow} end
    else pg_try_advisory_xact_lock(id) end`
  const marksIfAllowed = `case when ${IS_READ_COMMITTED_SQL} and ${isGuardedSql} then ${SET_MARKS_SQL} end`

  return `insert into ${table} as f (resource, token, claim)
select $1::text, $2::bigint, $3::text from ${resourceIdSubquerySql(table, isOwnTransaction)}
where case
  when ${IS_AT_LOCK_LIMIT_OR_HELD_SQL} then false
  when ${takesExclusiveLocks}
    then case when ${ADD_HELD_ID_SQL} is not null then ${marksIfAllowed} end
  end
on conflict (resource) do update set token = $2, claim = $3 where f.token < $2 or f.token = $2 and f.claim = $3
returning ${resultSql} as result`
}

/** Shows whether the fast path ran in a transaction that is still open, if the client cannot tell. */
export const READ_TRANSACTION_ID_SQL = `select ${TRANSACTION_ID_SQL} as id`

// Slow path

const settingInMsSql = (name: string): string =>
  `(1000 * extract(epoch from current_setting('${name}')::interval))::bigint::text`

/**
 * Parameters: resource, token, and `shared` for a concurrent check or else `exclusive`. Takes the locks that are free,
 * and never waits. The columns `marks`, `held` and `request` exist for their side effects. `is_held` means that this
 * transaction already has the resource's advisory lock, and `has_room` that it may take another advisory lock.
 * `#tryLocks` in check.ts reads the result by position.
 *
 * | situation                                       | `is_taken`: whether the advisory lock lets the check pass      |
 * | ----------------------------------------------- | -------------------------------------------------------------- |
 * | the transaction has too many advisory locks     | true, without the lock                                         |
 * | a concurrent check has to raise the token       | false: only `waitForLocksSql` can release an exclusive lock    |
 * | the check needs the exclusive lock              | whether that lock was free                                     |
 * | the token's gate is open, or was passed earlier | whether the shared lock was free                               |
 * | the gate is closed                              | false                                                          |
 *
 * | situation                    | `state`                                           |
 * | ---------------------------- | ------------------------------------------------- |
 * | not `is_taken`               | `blocked`                                         |
 * | the row was free             | `locked`: the tokens can be compared              |
 * | the row is locked or missing | `row`, or `unsliced` for a role without PL/pgSQL  |
 */
export function tryLocksSql(table: string, isGuardedSql: string): string {
  const id = resourceIdSql(table)
  const selectRow = `select from ${table} where resource = $1::text`
  const tryLockRow = `case when is_shared then exists (${selectRow} for share skip locked)
      else exists (${selectRow} for no key update skip locked) end`
  // A DO block takes no parameters, so `waitForLocksSql` reads them from a setting.
  const waitParameters = 'array[$1::text, token::text, $3::text, case when is_held or has_room then id::text end]::text'

  return `with asked as materialized (
  select ${id} as id,
    $2::bigint as token,
    ${isGuardedSql} as is_safe,
    $3::text = 'shared' and exists (${selectRow} and token >= $2::bigint) as is_shared,
    ${id}::text = any(${HELD_IDS_SQL}) as is_held,
    ${IS_BELOW_LOCK_LIMIT_SQL} as has_room
), tried as materialized (
  select *, case
    when not (is_held or has_room) then true
    when not (is_shared or is_held) and $3::text = 'shared' and ${HAS_PLPGSQL_SQL} then false
    when not is_shared then pg_try_advisory_xact_lock(id)
    when is_held or ${isGateOpenSql('token')} then pg_try_advisory_xact_lock_shared(id)
    else false end as is_taken
  from asked
)
select ${TRANSACTION_ID_SQL} as id,
  case
    when not is_taken then 'blocked'
    when ${tryLockRow} then 'locked'
    when ${HAS_PLPGSQL_SQL} then 'row'
    else 'unsliced' end as state,
  case when is_shared then 'shared' when ${IS_READ_COMMITTED_SQL} then 'exclusive' else 'outdated' end as kind,
  is_safe::text as is_safe,
  ${settingInMsSql('lock_timeout')} as lock_ms,
  ${settingInMsSql('statement_timeout')} as statement_ms,
  (has_room and not is_held)::text as first_step_failed,
  case when is_safe and (is_held or has_room) then ${SET_MARKS_SQL} end::text as marks,
  case when is_taken and has_room and not is_held then length(${ADD_HELD_ID_SQL}) end as held,
  length(set_config('holdfast.request', ${waitParameters}, true)) as request,
  case when ${IS_READ_COMMITTED_SQL} then false
    else exists (select from ${table} f where f.resource = $1::text and f.token < tried.token) end::text as is_handover
from tried`
}

/**
 * An error that `waitForLocksSql` raises and catches itself. Rolling back a block is the only way to release a
 * transaction-level lock early. The next attempt then decides again which locks the check needs.
 */
const RELEASE_AND_RETRY = "sqlstate 'HF002'"

/** A wait is split into short slices. A slice times out silently, unless it reaches a timeout of the application. */
const TIMEOUT_HANDLER_SQL = {
  slice: 'null;',
  lock: 'raise;',
  statement: "raise query_canceled using message = 'canceling statement due to statement timeout';",
}

/**
 * Waits up to `waitMs` for the locks of the latest attempt. A new holder first closes the gate of the stored token. It
 * does so outside the inner block, so that the gate stays closed after a timeout.
 *
 * | locks needed | situation                                                    | the statement                       |
 * | ------------ | ------------------------------------------------------------ | ----------------------------------- |
 * | shared       | a new holder has closed this token's gate                    | waits for the gate, and releases it |
 * | shared       | otherwise                                                    | takes both locks                    |
 * | exclusive    | concurrent, and the token was stored during the wait         | releases the advisory lock again    |
 * | exclusive    | otherwise                                                    | takes both locks                    |
 *
 * A new resource gets a row with the token 0, which `raiseTokenSql` then raises. If the transaction has too many
 * advisory locks, `id` is null, and the advisory functions do nothing.
 */
export function waitForLocksSql(table: string, waitMs: number, timeoutKind: keyof typeof TIMEOUT_HANDLER_SQL): string {
  const fromRow = `from ${table} f where f.resource = own_resource`
  return doBlockSql(`declare
  request text[] := nullif(current_setting('holdfast.request', true), '')::text[];
  own_resource text := request[1];
  own_token bigint := request[2];
  is_concurrent boolean := request[3] = 'shared';
  id bigint := request[4];
  own_limit text := current_setting('lock_timeout');
  stored_token bigint := (select f.token ${fromRow});
begin
  if request is null then
    return;
  end if;
  if stored_token < own_token then
    perform pg_try_advisory_xact_lock(${gateKeySql('stored_token')});
  end if;
  begin
    perform set_config('lock_timeout', '${waitMs}', true);
    if is_concurrent and stored_token >= own_token then
      if not (id::text = any(${HELD_IDS_SQL}) or ${isGateOpenSql('own_token')}) then
        perform pg_advisory_xact_lock_shared(${gateKeySql('own_token')});
        raise ${RELEASE_AND_RETRY};
      end if;
      perform pg_advisory_xact_lock_shared(id);
      perform ${fromRow} for share;
    else
      perform pg_advisory_xact_lock(id);
      if is_concurrent and exists (select ${fromRow} and f.token >= own_token) then
        raise ${RELEASE_AND_RETRY};
      end if;
      insert into ${table} (resource, token, claim) values (own_resource, 0, '') on conflict do nothing;
      perform ${fromRow} for no key update;
    end if;
    if not id::text = any(${HELD_IDS_SQL}) then
      perform ${ADD_HELD_ID_SQL};
    end if;
    perform set_config('lock_timeout', own_limit, true);
  exception
    when ${RELEASE_AND_RETRY} then null;
    when lock_not_available then ${TIMEOUT_HANDLER_SQL[timeoutKind]}
  end;
end`)
}

// Comparing tokens

const IS_SAME_TRANSACTION_SQL = `${TRANSACTION_ID_SQL} = $4::text`

/**
 * Parameters: resource, token, claim, and the transaction id of the attempt. Compares the tokens under a shared lock.
 * Returns the row for `verify`, or no row in another transaction, or if the stored token is missing or lower.
 */
export const compareTokenSql = (table: string): string =>
  `select resource, token::text as admitted, $2::text as asked, token = $2::bigint and claim = $3 as ok
from ${table} where resource = $1 and token >= $2::bigint and ${IS_SAME_TRANSACTION_SQL} for share`

/** Stores a higher token. Has the parameters and columns of `compareTokenSql`, and no row in another transaction. */
export const raiseTokenSql = (table: string): string => upsertSql(table, `asked where ${IS_SAME_TRANSACTION_SQL}`)

/** Parameters: resource, token, claim. The whole check of `fence.statement`, which takes only the row lock. */
export const standaloneCheckSql = (table: string): string => upsertSql(table, 'asked')

const upsertSql = (table: string, source: string): string =>
  `with asked (resource, token, claim) as (values ($1::text, $2::bigint, $3::text)),
admitted as (
  insert into ${table} as f (resource, token, claim) select * from ${source}
  on conflict (resource) do update set token = greatest(f.token, excluded.token),
    claim = case when excluded.token > f.token then excluded.claim else f.claim end
  returning resource, token, claim
)
select f.resource, f.token::text as admitted, asked.token::text as asked, f.token = asked.token and f.claim = asked.claim as ok
from admitted f, asked`

/** Fails as Postgres does when a snapshot is too old for a write, so that the application's retry applies. */
export const RAISE_SERIALIZATION_FAILURE_SQL = doBlockSql(
  "begin raise serialization_failure using message = 'could not serialize access: the previous holder may have committed after this transaction began'; end",
)
