// The locks of the fence's check, as SQL expressions. The lock on the resource's row makes the fence safe, also beside
// older versions of Holdfast. Advisory locks make it fair, and show in `pg_locks`:
//
// - The resource's lock. While a new holder waits for an exclusive row lock, Postgres keeps granting shared row locks.
//   Advisory locks are granted in order. The lock is shared only if the fence already has the grant's token.
// - The gate of a token. A waiting holder locks the gate of the stored token, which keeps that token's transactions
//   from passing it between two slices of its wait.
// - Two marks, with the halves of the transaction's token. They allow a later holder to end the transaction.
//
// The expressions read the resource in $1, the token in $2, and the result of `resourceIdSql` under the name `id`.
//
// Transactions that share the row lock use up MultiXact ids. At a sustained high rate, Postgres vacuums all tables more
// often to prevent their wraparound. `mxid_age(datminmxid)` in `pg_database` shows how close that is.
import { quoteLiteral } from '../driver/names.js'

/** The key of the resource's advisory lock. */
export const resourceIdSql = (table: string): string => `hashtextextended(${quoteLiteral(table)} || $1::text, 0)`

/** The key of a token's gate. `#` is XOR. */
export const gateKeySql = (token: string): string => `id # ${token}`

/** Tests a gate without keeping a lock. A lock of the transaction could not be released again. */
export const isGateOpenSql = (token: string): string =>
  `case when pg_try_advisory_lock_shared(${gateKeySql(token)}) then pg_advisory_unlock_shared(${gateKeySql(token)}) else false end`

/** Each mark is a pair of `int`s: 31 bits of the resource's id, and 31 bits of the token. */
export const LOW_31_BITS = 2 ** 31 - 1
/** Sets both marks, and is true. */
export const SET_MARKS_SQL = `pg_try_advisory_xact_lock_shared(((id >> 32) & ${LOW_31_BITS})::int, ($2::bigint >> 31)::int)
    and pg_try_advisory_xact_lock_shared((id & ${LOW_31_BITS})::int, ($2::bigint & ${LOW_31_BITS})::int)`

/** A setting of the transaction lists the ids of the resources whose advisory lock it has. */
const HELD_TEXT = "current_setting('holdfast.fences', true)"
export const HELD_IDS_SQL = `string_to_array(coalesce(${HELD_TEXT}, ''), ' ')`
/** Adds `id` to the list, and is never null. */
export const ADD_HELD_ID_SQL = `set_config('holdfast.fences', concat_ws(' ', nullif(${HELD_TEXT}, ''), id), true)`

/** The server's lock table is small. So a transaction's further resources get only the row lock. */
const ADVISORY_RESOURCES_MAX = 64
export const IS_BELOW_LOCK_LIMIT_SQL = `cardinality(${HELD_IDS_SQL}) < ${ADVISORY_RESOURCES_MAX}`
export const IS_AT_LOCK_LIMIT_OR_HELD_SQL = `cardinality(${HELD_IDS_SQL}) >= ${ADVISORY_RESOURCES_MAX} or strpos(${HELD_TEXT}, id::text) > 0`
