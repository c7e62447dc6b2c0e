// A pg pool takes a connection back even if its transaction is still open, as after an early `return` without a
// rollback. Holdfast's next statement on it then joins that transaction. The statement reports success, but a later
// rollback undoes it.
//
// Holdfast only warns about this. Closing the connection would destroy the transaction of a script that sends `begin`
// through `pool.query`, and taking another connection could block that script on its own row locks. Only a transaction
// that has already failed gets its connection closed, because every later statement on it would fail too.
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import { errorCodeOf } from './failure.js'
import type { PgPoolExtras } from './pg-pool.js'

const IN_FAILED_SQL_TRANSACTION = '25P02'

/**
 * Tests that roll back their writes keep a transaction open on purpose, on a pool of one connection or on a wrapper
 * without `options`. Even a failed transaction must survive there, because the test may return to a savepoint.
 */
export function expectsOpenTransaction(poolOptions: PgPoolExtras['options']): boolean {
  // pg also accepts a string, as from an environment variable.
  return Number(poolOptions?.max ?? 1) === 1
}

export const isInFailedTransaction = (error: unknown): boolean => errorCodeOf(error) === IN_FAILED_SQL_TRANSACTION

export function warnOfOpenTransaction(clock: Clock): void {
  warn(clock, {
    code: 'HOLDFAST_OPEN_TRANSACTION',
    summary:
      "a connection was returned to the pg pool with an open transaction, and Holdfast's statement has joined it. A rollback undoes such statements, so a lock can have two holders, and work can run twice",
    nextStep: 'Give Holdfast its own pool, and commit or roll back before you release a connection',
  })
}
