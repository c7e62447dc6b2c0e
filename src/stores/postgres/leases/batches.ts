// Sends acquires, renewals and releases in batches. A batch skips any key whose row another transaction has locked.
// Skipped keys are sent again, one key per statement. Those statements wait only briefly for the lock, and use at most
// two connections. So a locked row cannot exhaust the application's pool.
import type { Clock } from '../../../core/clock.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { Batcher, keyAndClaim } from '../../shared/batcher.js'
import { RESULT_CODE } from '../../shared/result-codes.js'
import { LeaseBatcher, runUnbatched } from '../../shared/sql/batches.js'
import type { RowValues, SqlValue } from '../../shared/sql/driver.js'
import { errorCodeOf, isPerKeyError } from '../driver/failure.js'
import type { LeaseDatabase } from './database.js'
import { isRowLocked, type LeaseReply, parseBatchReplies } from './reply.js'
import type { EncodedBatch } from './request.js'

const LOCK_WAIT_MS = 50
const RETRY_LOCK_WAIT_MS = 250

/** Where error messages tell the user to look for the blocking transaction. */
const LOCKS_VIEW = 'pg_locks'

export interface LeaseOperation {
  readonly database: LeaseDatabase
  readonly clock: Clock
  /** The name of the PL/pgSQL function, such as `acquire`. */
  readonly fn: string
  readonly label: string
}

export function createLeaseBatcher<Op extends { readonly key: string; readonly claim: string }>(
  { database, clock, fn, label }: LeaseOperation,
  encode: (ops: readonly Op[]) => EncodedBatch,
): LeaseBatcher<Op, LeaseReply> {
  const createSender =
    (lockWaitMs: number) => async (ops: readonly Op[], timeoutMs: number | undefined, spareMs: number) => {
      const values = [JSON.stringify(encode(ops)), lockTimeoutSetting(lockWaitMs, timeoutMs)]
      try {
        return (
          parseBatchReplies(await database.call(fn, values, { label, timeoutMs, spareMs })) ??
          ops.map(() => RESULT_CODE.locked)
        )
      } catch (error) {
        // A lock timeout identifies the locked row only if the batch has a single key.
        if (isLockTimeout(error) && ops.every(({ key }) => key === ops[0]?.key))
          return ops.map(() => RESULT_CODE.locked)
        throw error
      }
    }

  const keyOf = ({ key }: Op) => key
  const { batchesInFlight: statements, flushScheduler } = database.driver
  // Operations with the same `keyOf` go into different batches. The function `acquire` accepts each key only once.
  const batcherOptions = {
    keyOf: fn === 'acquire' ? keyOf : keyAndClaim,
    isPerKeyError,
    clock,
    statements,
    flushScheduler,
  }
  const batcher = new Batcher<Op, LeaseReply>({ ...batcherOptions, send: createSender(LOCK_WAIT_MS) })
  const singleKeyBatcher = new Batcher<Op, LeaseReply>({
    ...batcherOptions,
    groupOf: keyOf,
    slowStatements: 0,
    send: createSender(RETRY_LOCK_WAIT_MS),
  })

  const resend = (op: Op, call: CallOptions) => singleKeyBatcher.run(op, call)
  return new LeaseBatcher({ clock, seeLocks: LOCKS_VIEW, isLocked: isRowLocked }, { label, batcher, resend })
}

export function callUnbatched(
  { database, clock, fn, label }: LeaseOperation,
  values: readonly SqlValue[],
  call: CallOptions | undefined,
  onlyClaim?: string,
): Promise<RowValues | undefined> {
  const lockRetryOptions = {
    clock,
    seeLocks: LOCKS_VIEW,
    isLocked: ([code]: RowValues = []) => code === RESULT_CODE.locked,
  }
  return runUnbatched(lockRetryOptions, label, call, (timeoutMs, spareMs) =>
    database
      .call(
        fn,
        [...values, lockTimeoutSetting(RETRY_LOCK_WAIT_MS, timeoutMs)],
        { label, timeoutMs, spareMs },
        onlyClaim,
      )
      .catch((error) => {
        if (isLockTimeout(error)) return [RESULT_CODE.locked]
        throw error
      }),
  )
}

/** The value for `lock_timeout`. It is at most half of the remaining time, so that the reply arrives in time. */
const lockTimeoutSetting = (waitMs: number, remainingMs = Number.POSITIVE_INFINITY) =>
  String(Math.max(1, Math.floor(Math.min(waitMs, remainingMs / 2))))

const isLockTimeout = (error: unknown) => errorCodeOf(error) === '55P03'
