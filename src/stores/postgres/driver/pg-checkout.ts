// Lends a pooled connection of pg to one statement, within a time limit. A connection that does not answer in time is
// destroyed, and one with an open transaction is skipped (see leaked-transaction.ts).
import type { Clock } from '../../../core/clock.js'
import { StatementTimer } from '../../shared/sql/statement-timer.js'
import type { RunOptions } from './adapter.js'
import { isConnectionReusableAfter, timeoutError, toStoreError } from './failure.js'
import { askTransactionState, openTransactionError, reportsTransaction } from './leaked-transaction.js'
import { checkOutConnection, type PgPool, type PooledConnection } from './pg-pool.js'

export interface CheckoutSource {
  readonly pool: PgPool
  readonly maxConnections: number
  readonly clock: Clock
}

/** Rejects with StoreError. */
export function withConnection<T>(
  { pool, maxConnections, clock }: CheckoutSource,
  { label, timeoutMs, spareMs = 0 }: RunOptions,
  use: (connection: PooledConnection) => Promise<T>,
): Promise<T> {
  return new Promise((resolve, reject) => {
    let connection: PooledConnection | undefined
    /** Connections with an open transaction. They stay checked out, or the pool would offer them again. */
    const skipped: PooledConnection[] = []
    let wasSent = false
    let isSettled = false

    const timer = new StatementTimer(clock, timeoutMs, spareMs, (limitMs) => {
      const error =
        connection === undefined && skipped.length > 0
          ? openTransactionError(label, { outcome: 'none' })
          : timeoutError(label, limitMs, connection !== undefined)
      fail(error, true)
    })

    const releaseAll = (isBroken: boolean): void => {
      isSettled = true
      timer.cancel()
      connection?.release(isBroken)
      // The pool lends the last released connection first, so a script gets the one with its transaction back.
      for (const other of skipped.reverse()) other.release()
    }

    const fail = (error: unknown, isBroken = !isConnectionReusableAfter(error)): void => {
      if (isSettled) return
      releaseAll(isBroken)
      reject(toStoreError(error, label, wasSent))
    }

    const send = (checkedOut: PooledConnection): void => {
      wasSent = true
      timer.markConnected()
      use(checkedOut).then((value) => {
        if (isSettled) return
        // The application released the connection while its `begin` was running. Closing it rolls the statement back.
        if (reportsTransaction(checkedOut)) return fail(openTransactionError(label, { outcome: 'unknown' }), true)
        releaseAll(false)
        resolve(value)
      }, fail)
    }

    const skip = (checkedOut: PooledConnection): void => {
      connection = undefined
      skipped.push(checkedOut)
      if (skipped.length < maxConnections) checkOutConnection(pool).then(onCheckedOut, fail)
      // Without `permanent`, a waiting acquire would retry until a test's timeout hides the cause.
      else fail(openTransactionError(label, { outcome: 'none', permanent: true }))
    }

    const replace = (checkedOut: PooledConnection): void => {
      connection = undefined
      checkedOut.release(true)
      checkOutConnection(pool).then(onCheckedOut, fail)
    }

    const askServer = async (checkedOut: PooledConnection): Promise<void> => {
      const state = await askTransactionState(checkedOut)
      if (isSettled) return
      if (state === 'none') send(checkedOut)
      // A failed transaction would block its connection for good. With one connection, a test may still need it.
      else if (state === 'failed' && maxConnections > 1) replace(checkedOut)
      else skip(checkedOut)
    }

    const onCheckedOut = (checkedOut: PooledConnection): void => {
      if (isSettled) {
        checkedOut.release()
        return
      }

      connection = checkedOut
      if (reportsTransaction(checkedOut) === false) send(checkedOut)
      else askServer(checkedOut).catch(fail)
    }

    checkOutConnection(pool).then(onCheckedOut, fail)
  })
}
