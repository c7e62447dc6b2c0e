// Option checks, errors and constants that every store needs.
import { ClosedError, InvalidArgumentError, StoreError } from '../../core/errors.js'
import type { RenewOutcome, RenewRequest } from '../../protocol/contract.js'

export const DAY_MS = 86_400_000

/** Returns the value of an option if it is a whole number of at least `least`. */
export function whole(option: string, value: unknown, least = 0): number {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= least) return value
  const unit = option.endsWith('Ms') ? ' of ms' : ''
  throw new InvalidArgumentError(option, value, `must be a whole number${unit}, ${least} or more`)
}

/** Returns the value of an option if it is a number of ms. `endless` allows Infinity. */
export function duration(option: string, value: unknown, endless = false): number {
  if (typeof value === 'number' && value >= 0 && (endless || Number.isFinite(value))) return value
  const rule = endless ? 'a number of ms, 0 or more (Infinity is allowed)' : 'a finite number of ms, 0 or more'
  throw new InvalidArgumentError(option, value, `must be ${rule}`)
}

/** The error of every call after `close()`. */
export const closedError = (storeName: string): StoreError =>
  new StoreError(`the ${storeName} store is closed`, { outcome: 'none', cause: new ClosedError() })

/** The same for idempotency records. */
export const recordsClosedError = (): StoreError =>
  new StoreError('these records are closed', { outcome: 'none', cause: new ClosedError('these records are closed') })

/** The message of a connection's error. Node reports a host with several addresses as an AggregateError without one. */
export function driverMessageOf(error: unknown): string {
  if (error instanceof AggregateError && error.message === '') return error.errors.map(driverMessageOf).join('; ')
  return messageOf(error)
}

export const messageOf = (thrown: unknown): string => (thrown instanceof Error ? thrown.message : String(thrown))

/** Recognizes a client library by its methods, without importing it. */
export const hasMethods = (client: object, ...methods: string[]): boolean =>
  methods.every((name) => typeof (client as Record<string, unknown>)[name] === 'function')

/**
 * Renews leases concurrently. With several leases, an error becomes the outcome `unknown` of its lease, so that the
 * other outcomes are kept. With one lease, the call rejects.
 */
export function renewEach(
  leases: readonly RenewRequest[],
  renew: (lease: RenewRequest) => Promise<RenewOutcome>,
): Promise<RenewOutcome[]> {
  const unknown = (cause: unknown): RenewOutcome => ({ is: 'unknown', cause })
  return Promise.all(leases.map((lease) => (leases.length === 1 ? renew(lease) : renew(lease).catch(unknown))))
}
