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

/** How long a statement for a single key waits for the row lock. Retries use the longer time. */
const LOCK_WAIT_MS = 50
const LOCK_WAIT_AGAIN_MS = 250

const SEE_LOCKS = 'pg_locks'

export interface LeaseOperation {
  readonly database: LeaseDatabase
  readonly clock: Clock
  /** The name of the function that is called. */
  readonly fn: string
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
}

/**
 * Batches the calls of one PL/pgSQL function. `encode` builds that function's JSON argument, which has an array for
 * each field of the operations.
 */
export function createLeaseBatcher<Op extends { readonly key: string; readonly claim: string }>(
  { database, clock, fn, label }: LeaseOperation,
  encode: (ops: readonly Op[]) => EncodedBatch,
): LeaseBatcher<Op, LeaseReply> {
  const sender = (lockWaitMs: number) => async (ops: readonly Op[], timeoutMs: number | undefined, spareMs: number) => {
    const values = [JSON.stringify(encode(ops)), lockTimeout(lockWaitMs, timeoutMs)]
    try {
      return (
        parseBatchReplies(await database.call(fn, values, { label, timeoutMs, spareMs })) ??
        ops.map(() => RESULT_CODE.locked)
      )
    } catch (error) {
      if (isLockTimeout(error) && ops.every(({ key }) => key === ops[0]?.key)) return ops.map(() => RESULT_CODE.locked)
      throw error
    }
  }
  const keyOf = ({ key }: Op) => key
  const statements = database.driver.batchesInFlight
  const common = { keyOf: fn === 'acquire' ? keyOf : keyAndClaim, isPerKeyError, clock, statements }
  const batcher = new Batcher<Op, LeaseReply>({ ...common, send: sender(LOCK_WAIT_MS) })
  const singles = new Batcher<Op, LeaseReply>({
    ...common,
    groupOf: keyOf,
    slowStatements: 0,
    send: sender(LOCK_WAIT_AGAIN_MS),
  })
  const resend = (op: Op, timeoutMs: number) => singles.run(op, { timeoutMs })
  return new LeaseBatcher({ clock, seeLocks: SEE_LOCKS, isLocked: isRowLocked }, { label, batcher, resend })
}

/** Calls a function that takes one key. */
export function callUnbatched(
  { database, clock, fn, label }: LeaseOperation,
  values: readonly SqlValue[],
  call: CallOptions | undefined,
): Promise<RowValues | undefined> {
  const locks = {
    clock,
    seeLocks: SEE_LOCKS,
    isLocked: (row: RowValues | undefined) => row?.[0] === RESULT_CODE.locked,
  }
  return runUnbatched(locks, label, call, (timeoutMs, spareMs) =>
    database
      .call(fn, [...values, lockTimeout(LOCK_WAIT_AGAIN_MS, timeoutMs)], { label, timeoutMs, spareMs })
      .catch((error) => {
        if (isLockTimeout(error)) return [RESULT_CODE.locked]
        throw error
      }),
  )
}

/** The value for `lock_timeout`. It is at most half of the remaining time, so that the answer arrives in time. */
const lockTimeout = (waitMs: number, leftMs = Number.POSITIVE_INFINITY) =>
  String(Math.max(1, Math.floor(Math.min(waitMs, leftMs / 2))))

const isLockTimeout = (error: unknown) => errorCodeOf(error) === '55P03'
