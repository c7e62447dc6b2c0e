// Reads the `connection` of an SQL setup, from which it opens Holdfast's own pool and one for the application.
import { InvalidArgumentError } from '../core/errors.js'
import { isPlainObject } from '../core/options.js'
import { parametersOf, type TlsQuery } from '../tls/parameters.js'

export const STORE_POOL_SIZE = 3

/**
 * Without TCP keepalive, a query that waits for its result never learns that the host has died, and keeps its place in
 * the pool for good. Unlike a query timeout, keepalive spares slow queries on a healthy server.
 */
export const KEEP_ALIVE_DELAY_MS = 10_000

export type PoolSettings = Readonly<Record<string, unknown>>

/** Accepts only settings, so that renewals never queue behind the application's queries in a shared pool. */
export function toPoolSettings(option: string, value: unknown, urlSetting: string): PoolSettings {
  if (value === undefined || typeof value === 'string') return { [urlSetting]: value }
  if (typeof value === 'object' && value !== null && isPlainObject(value)) return value as PoolSettings
  const expected = "must be a URL string or a plain object with the driver's pool options: Holdfast opens its own pools"
  throw new InvalidArgumentError(option, value, expected)
}

/** Leaves out empty parameters, which come from unset variables. Errors quote only the parameter, not the password. */
export function toTlsQuery(option: string, url: unknown): TlsQuery {
  const parameters = typeof url === 'string' ? [...parametersOf(url)] : []
  const query = Object.fromEntries(parameters.filter(([, value]) => value !== ''))
  const invalid = (name: string, rule: string): Error =>
    new InvalidArgumentError(option, name, `has a URL parameter that ${rule}`)
  return { query, invalid }
}
