// Turns the errors of the MongoDB driver into StoreErrors that say whether a write may have been applied.

import { messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'
import { fullPoolAdvice } from '../../shared/full-pool.js'
import type { Db, Pool } from './client.js'

export const DUPLICATE_KEY = 11_000
export const WRITE_CONFLICT = 112
const MAX_TIME_EXPIRED = 50

/** The code of a server's error, which may be the cause of a StoreError. Classes differ between copies of the driver. */
export const errorCodeOf = (error: unknown): unknown =>
  Object(error instanceof StoreError ? error.cause : error).code as unknown

/** Whether a command has reached its `maxTimeMS`. With `timeoutMS`, the driver wraps the server's error. */
export const isMaxTimeExpired = (error: unknown): boolean =>
  error instanceof Error && (errorCodeOf(error) === MAX_TIME_EXPIRED || isMaxTimeExpired(error.cause))

export const hasErrorLabel = (error: unknown, label: string): boolean =>
  (Object(error) as { hasErrorLabel?(label: string): boolean }).hasErrorLabel?.(label) === true

/** If the driver has used up its own attempts at a commit, as after a crash of the primary, its error has no label. */
export const isUnknownCommit = (error: unknown): boolean =>
  /^Mongo(Network|PoolCleared|ServerSelection)/.test(Object(error).name) ||
  (hasErrorLabel(error, 'UnknownTransactionCommitResult') && !isMaxTimeExpired(error))

/** NotWritablePrimary, NotPrimaryNoSecondaryOk and NotPrimaryOrSecondary. */
export const isNotPrimary = (error: unknown): boolean => [10_107, 13_435, 13_436].includes(errorCodeOf(error) as number)

const FIND_PRIMARY =
  'if this lasts, remove directConnection=true from the URL, so that the driver finds the new primary after a failover'
const DROP_SILENT =
  "to replace silent connections sooner, give the store its own client, with connectTimeoutMS: 5000 and heartbeatFrequencyMS: 2000. Keep these options off your application's client, where a short stall would interrupt your writes"

/** The driver's errors after `waitQueueTimeoutMS` or `timeoutMS`. A bulk write keeps only their message. */
const POOL_FULL = /^Timed out (while checking out a connection|during connection checkout)/

const NOT_OURS = 'set `collection` to one that only Holdfast uses'

/** The errors that last until a setting is changed, by code or by name. The server has applied nothing. */
const PERMANENT = new Map<unknown, string>([
  [13, 'log in as a user with the role readWrite on this database'],
  [18, 'check the user, the password and authSource'],
  [73, 'check the names of the database and the collection'],
  [121, `the collection has a validator: ${NOT_OURS}`],
  [166, NOT_OURS],
  ['MongoNotConnectedError', 'the client is closed: close Holdfast before the client'],
  ['MongoTopologyClosedError', 'the client is closed, or its first connection failed: call client.connect()'],
])

/**
 * Only the errors above prove that a write was not applied. The driver repeats a write by itself, so even an error that
 * says that no server was found can follow an attempt that reached one.
 */
export function toStoreError(error: unknown, what: string, writes: boolean): HoldfastError {
  if (error instanceof HoldfastError) return error
  const advice = PERMANENT.get(errorCodeOf(error)) ?? PERMANENT.get(Object(error).name)
  const passing = isNotPrimary(error) ? FIND_PRIMARY : undefined
  const nextStep = POOL_FULL.test(messageOf(error)) ? fullPoolAdvice('MongoDB') : (advice ?? passing)
  // The server quotes the whole command that it rejects.
  const message = messageOf(error).replace(/(?<=^not authorized on \S+) to execute command \{.*/s, '')
  return new StoreError(`${what} failed in MongoDB: ${message}${nextStep === undefined ? '' : `; ${nextStep}`}`, {
    outcome: writes && advice === undefined ? 'unknown' : 'none',
    permanent: advice !== undefined,
    cause: error,
  })
}

/** Commands also queue in a pool with room, if a stalled server does not respond to its new connections. */
const isFull = ({ waitQueueSize = 0, totalConnectionCount = 0, options }: Pool): boolean =>
  waitQueueSize > 0 && totalConnectionCount >= (options?.maxPoolSize || Number.POSITIVE_INFINITY)

/** Returns the cause and the fix if commands are waiting for a connection to the primary. */
export function explainFullPool(db: Db | undefined): string | undefined {
  // Private API of mongodb: db.client.topology.s.servers and their pools, only to explain a timeout.
  const servers = [...(db?.client?.topology?.s?.servers?.values() ?? [])]
  return servers.some(({ description, pool = {} }) => description?.isWritable && isFull(pool))
    ? fullPoolAdvice('MongoDB')
    : undefined
}

/** The driver looks for a primary for 30 seconds before it says why it finds none, so the reason is read here. */
export function timeoutError(db: Db, what: string, writes: boolean): StoreError {
  // Private API of mongodb: db.client.topology.description, only to explain the timeout.
  const servers = [...(db.client?.topology?.description?.servers?.values() ?? [])]
  const cause = servers.find(({ error }) => error)?.error
  const dropsSilent = db.client?.options?.connectTimeoutMS === 5_000
  const why = servers.some(({ isWritable }) => isWritable)
    ? (explainFullPool(db) ?? `check that a majority of the members is running${dropsSilent ? '' : `; ${DROP_SILENT}`}`)
    : `no primary is reachable${cause === undefined ? '' : ` (${messageOf(cause)})`}; check the servers and the connection string`
  return new StoreError(`MongoDB did not respond to ${what} in time: ${why}`, { outcome: writes ? 'unknown' : 'none' })
}

/** A standalone server rejects transactions, and the driver wrongly advises `retryWrites=false`. */
export function withStandaloneAdvice(error: unknown): unknown {
  // Private API of mongodb: error.originalError, to read the server's own code.
  if (errorCodeOf(Object(error).originalError ?? error) !== 20) return error
  const message = 'a transaction needs a replica set, and this MongoDB server is standalone: start it with --replSet'
  return new StoreError(message, { outcome: 'none', permanent: true })
}

/** With a collation, the server can take two different names for the same `_id`. */
export function checkSameId(asked: string, found: unknown, collection: string): void {
  if (found === asked) return
  throw new StoreError(
    `the collection ${collection} has a collation that treats "${asked}" and "${found}" as equal: use a collection without a collation`,
    { outcome: 'none', permanent: true },
  )
}
