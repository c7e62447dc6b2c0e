// Runs statements in a transaction that the application has opened, for fences and idempotency records.
import { InvalidArgumentError } from '../../../core/errors.js'

/** The application's transaction: a client of pg after `begin`, the `tx` of postgres.js, or a wrapper of either. */
export type PostgresTransaction =
  | { query(text: string, values: unknown[]): PromiseLike<{ rows: unknown[] }> }
  | { unsafe(text: string, values: never[]): PromiseLike<readonly unknown[]> }

export const outsideTransaction = (option: string, value: unknown): InvalidArgumentError =>
  new InvalidArgumentError(
    option,
    value,
    'must be an open transaction (after begin): on a pool, or outside a transaction, the check and your writes are not one step',
  )

export async function rowsOf(
  tx: PostgresTransaction,
  text: string,
  values: (string | number | boolean)[],
): Promise<readonly unknown[]> {
  if (typeof tx === 'object' || typeof tx === 'function') {
    if (tx !== null && 'query' in tx && typeof tx.query === 'function') return (await tx.query(text, values)).rows
    if (tx !== null && 'unsafe' in tx && typeof tx.unsafe === 'function') return tx.unsafe(text, values as never[])
  }
  throw new InvalidArgumentError(
    'tx',
    tx,
    "must be a client of pg inside a transaction, or the tx of postgres.js's sql.begin; with other libraries use the fence's statement",
  )
}
