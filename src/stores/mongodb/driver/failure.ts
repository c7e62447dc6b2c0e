// Converts the MongoDB driver's errors to StoreErrors, whose `outcome` is `none` if the operation had no effect, or
// `unknown` if it may have been applied.
//
// Errors are recognized by code or name, because their classes differ between copies of the driver.

import { messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'
import { fullPoolAdvice } from '../../shared/full-pool.js'
import type { Db, Pool } from './client.js'

// Error classification

export const DUPLICATE_KEY = 11_000
export const WRITE_CONFLICT = 112
const ILLEGAL_OPERATION = 20
const MAX_TIME_EXPIRED = 50

export const errorCodeOf = (error: unknown): unknown =>
  Object(error instanceof StoreError ? error.cause : error).code as unknown

/** With `timeoutMS`, the driver wraps the server's error. */
export const isMaxTimeExpired = (error: unknown): boolean =>
  error instanceof Error && (errorCodeOf(error) === MAX_TIME_EXPIRED || isMaxTimeExpired(error.cause))

export const hasErrorLabel = (error: unknown, label: string): boolean =>
  (Object(error) as { hasErrorLabel?(label: string): boolean }).hasErrorLabel?.(label) === true

/**
 * Whether a failed commit may have been applied. The driver normally says so with an error label. But once it has used
 * up its own retries, as after a crash of the primary, it throws a connection error without one.
 */
export const isUnknownCommit = (error: unknown): boolean =>
  /^Mongo(Network|PoolCleared|ServerSelection)/.test(Object(error).name) ||
  (hasErrorLabel(error, 'UnknownTransactionCommitResult') && !isMaxTimeExpired(error))

/** NotWritablePrimary, NotPrimaryNoSecondaryOk and NotPrimaryOrSecondary. */
export const isNotPrimary = (error: unknown): boolean => [10_107, 13_435, 13_436].includes(errorCodeOf(error) as number)

// Conversion to StoreError

const NOT_PRIMARY_ADVICE =
  'if this lasts, remove directConnection=true from the URL, so that the driver finds the new primary after a failover'
const HALF_OPEN_ADVICE =
  "to replace silent connections sooner, give the store its own client, with connectTimeoutMS: 5000 and heartbeatFrequencyMS: 2000. Keep these options off your application's client, where a short stall would interrupt your writes"

/** The driver's errors after `waitQueueTimeoutMS` or `timeoutMS`. A bulk write keeps only their message. */
const POOL_FULL_MESSAGE = /^Timed out (while checking out a connection|during connection checkout)/

/** The end of an authorization error, which quotes the whole rejected command after "not authorized on DATABASE". */
const QUOTED_COMMAND = /(?<=^not authorized on \S+) to execute command \{.*/s

const OWN_COLLECTION_ADVICE = 'set `collection` to one that only Holdfast uses'

/** The errors that last until a setting is changed, by code or by name. The server has applied nothing. */
const PERMANENT_ERROR_ADVICE = new Map<unknown, string>([
  [13, 'log in as a user with the role readWrite on this database'], // Unauthorized
  [18, 'check the user, the password and authSource'], // AuthenticationFailed
  [73, 'check the names of the database and the collection'], // InvalidNamespace
  [121, `the collection has a validator: ${OWN_COLLECTION_ADVICE}`], // DocumentValidationFailure
  [166, OWN_COLLECTION_ADVICE], // CommandNotSupportedOnView
  ['MongoNotConnectedError', 'the client is closed: close Holdfast before the client'],
  ['MongoTopologyClosedError', 'the client is closed, or its first connection failed: call client.connect()'],
])

/**
 * Only a permanent error proves that a write was not applied: the driver retries writes itself, so even "no server
 * found" can follow an attempt that reached one.
 */
export function toStoreError(error: unknown, label: string, isWrite: boolean): HoldfastError {
  if (error instanceof HoldfastError) return error

  const permanentAdvice =
    PERMANENT_ERROR_ADVICE.get(errorCodeOf(error)) ?? PERMANENT_ERROR_ADVICE.get(Object(error).name)
  const failoverAdvice = isNotPrimary(error) ? NOT_PRIMARY_ADVICE : undefined
  const advice = POOL_FULL_MESSAGE.test(messageOf(error))
    ? fullPoolAdvice('MongoDB')
    : (permanentAdvice ?? failoverAdvice)

  const message = messageOf(error).replace(QUOTED_COMMAND, '')
  return new StoreError(`${label} failed in MongoDB: ${message}${advice === undefined ? '' : `; ${advice}`}`, {
    outcome: isWrite && permanentAdvice === undefined ? 'unknown' : 'none',
    permanent: permanentAdvice !== undefined,
    cause: error,
  })
}

// Timeout diagnosis

/** A queue alone proves nothing: commands also queue if a stalled server does not respond to new connections. */
const isPoolFull = ({ waitQueueSize = 0, totalConnectionCount = 0, options }: Pool): boolean =>
  waitQueueSize > 0 && totalConnectionCount >= (options?.maxPoolSize || Number.POSITIVE_INFINITY)

export function explainFullPool(db: Db | undefined): string | undefined {
  // Private API of mongodb: db.client.topology.s.servers and their pools, only to explain a timeout.
  const servers = [...(db?.client?.topology?.s?.servers?.values() ?? [])]
  return servers.some(({ description, pool = {} }) => description?.isWritable && isPoolFull(pool))
    ? fullPoolAdvice('MongoDB')
    : undefined
}

/** The driver looks for a primary for 30 seconds before it says why it finds none, so the reason is read here. */
export function timeoutError(db: Db, label: string, isWrite: boolean): StoreError {
  // Private API of mongodb: db.client.topology.description, only to explain the timeout.
  const servers = [...(db.client?.topology?.description?.servers?.values() ?? [])]
  const serverError = servers.find(({ error }) => error)?.error
  const hasAdvisedTimeout = db.client?.options?.connectTimeoutMS === 5_000

  const hasPrimary = servers.some(({ isWritable }) => isWritable)
  const slowPrimaryAdvice = `check that a majority of the members is running${hasAdvisedTimeout ? '' : `; ${HALF_OPEN_ADVICE}`}`
  const explanation = hasPrimary
    ? (explainFullPool(db) ?? slowPrimaryAdvice)
    : `no primary is reachable${serverError === undefined ? '' : ` (${messageOf(serverError)})`}; check the servers and the connection string`
  return new StoreError(`MongoDB did not respond to ${label} in time: ${explanation}`, {
    outcome: isWrite ? 'unknown' : 'none',
  })
}

// Unsuitable setups

/** A standalone server rejects transactions. The driver wrongly advises `retryWrites=false`. */
export function withStandaloneAdvice(error: unknown): unknown {
  // Private API of mongodb: error.originalError, to read the server's own code.
  if (errorCodeOf(Object(error).originalError ?? error) !== ILLEGAL_OPERATION) return error
  const message = 'a transaction needs a replica set, and this MongoDB server is standalone: start it with --replSet'
  return new StoreError(message, { outcome: 'none', permanent: true })
}

/** Throws if a query returned another key's document, as it can with a case-insensitive collation. */
export function checkSameId(requestedId: string, returnedId: unknown, collection: string): void {
  if (returnedId === requestedId) return
  throw new StoreError(
    `the collection ${collection} has a collation that treats "${requestedId}" and "${returnedId}" as equal: use a collection without a collation`,
    { outcome: 'none', permanent: true },
  )
}
