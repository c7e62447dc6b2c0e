// The locks of the fence's check, as SQL expressions. The lock on the resource's row is enough to reject stale writes.
// But a new lease holder could wait for it forever. Three kinds of advisory lock prevent that:
//
// - The resource lock makes the queue fair. Postgres keeps granting shared row locks while an exclusive request waits,
//   but grants advisory locks in order. This lock is shared only if the fence already has the grant's token.
// - A token's gate must be free before a transaction can share the resource lock. The new holder waits in short slices,
//   and locks the old token's gate so that the old holder's transactions cannot overtake it between two slices.
// - Two marks show the halves of a transaction's token in `pg_locks`, so that a later holder knows it may terminate it.
//
// The expressions read the resource in $1, the token in $2, and the result of `resourceIdSql` under the name `id`.
//
// Transactions that share the row lock use up MultiXact ids. At a sustained high rate, Postgres vacuums all tables more
// often to prevent their wraparound. `mxid_age(datminmxid)` in `pg_database` shows how close that is.
import { quoteLiteral } from '../driver/names.js'

export const resourceIdSql = (table: string): string => `hashtextextended(${quoteLiteral(table)} || $1::text, 0)`

/** `#` is XOR. */
export const gateKeySql = (token: string): string => `id # ${token}`

/** Tests a gate by taking and releasing a session-level lock. A transaction-level lock could not be released early. */
export const isGateOpenSql = (token: string): string =>
  `case when pg_try_advisory_lock_shared(${gateKeySql(token)}) then pg_advisory_unlock_shared(${gateKeySql(token)}) else false end`

/** Each mark is a pair of `int`s: 31 bits of the resource's id, and 31 bits of the token. */
export const LOW_31_BITS = 2 ** 31 - 1
/** Sets both marks, and is true. */
export const SET_MARKS_SQL = `pg_try_advisory_xact_lock_shared(((id >> 32) & ${LOW_31_BITS})::int, ($2::bigint >> 31)::int)
    and pg_try_advisory_xact_lock_shared((id & ${LOW_31_BITS})::int, ($2::bigint & ${LOW_31_BITS})::int)`

/** This transaction-local setting lists the ids of the resource locks that the transaction has, separated by spaces. */
const HELD_IDS_SETTING_SQL = "current_setting('holdfast.fences', true)"
export const HELD_IDS_SQL = `string_to_array(coalesce(${HELD_IDS_SETTING_SQL}, ''), ' ')`
/** Adds `id` to the list, and is never null. */
export const ADD_HELD_ID_SQL = `set_config('holdfast.fences', concat_ws(' ', nullif(${HELD_IDS_SETTING_SQL}, ''), id), true)`

/** The server's lock table is small. So a transaction's further resources get only the row lock. */
const ADVISORY_RESOURCES_MAX = 64
export const IS_BELOW_LOCK_LIMIT_SQL = `cardinality(${HELD_IDS_SQL}) < ${ADVISORY_RESOURCES_MAX}`
export const IS_AT_LOCK_LIMIT_OR_HELD_SQL = `cardinality(${HELD_IDS_SQL}) >= ${ADVISORY_RESOURCES_MAX} or strpos(${HELD_IDS_SETTING_SQL}, id::text) > 0`
