// Sends lease operations to an SQL server, and retries those whose row is locked by another transaction.
//
// If a batch waited for one locked row, it would delay all its other keys. So the server skips that row and reports it
// as locked, and only that operation is sent again, until shortly before its deadline. Like the first statement, a
// retry may answer late (`CallOptions.lateMs`), so that a brief lock on a slow server does not fail the call.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { Batcher } from '../batcher.js'
import { extraConnectMs, statementTimeoutMs } from '../call-options.js'
import { DEFAULT_TIMEOUT_MS } from './driver.js'

/**
 * The reply to a retry just before the deadline may come too late, which would leave the outcome unknown. So no retry
 * starts in this final fraction of the remaining time, clamped to the two bounds below.
 */
const RESERVED_FRACTION = 0.25
const RESERVED_MS_MIN = 100
const RESERVED_MS_MAX = 1_000

/**
 * For how long a renewal is retried while its row is locked. A call with several renewals answers only when all of them
 * are done. One locked row would delay the other renewals, so such a call stops retrying early.
 */
export const renewalLockRetryMs = (renewalCount: number): number =>
  renewalCount === 1 ? Number.POSITIVE_INFINITY : 250

export interface RowLockPolicy<Reply> {
  readonly clock: Clock
  /** For error messages: the system view that lists row locks. */
  readonly seeLocks: string
  isLocked(reply: Reply): boolean
  /** Waits before a retry, for a server that does not wait for the lock itself. `attempt` counts from 1. */
  pause?(attempt: number, remainingMs: number): Promise<void>
}

export interface LeaseBatcherOptions<Op, Reply> {
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
  readonly batcher: Batcher<Op, Reply>
  /** Sends an operation whose row was locked. */
  resend(op: Op, call: CallOptions): Promise<Reply>
}

export class LeaseBatcher<Op, Reply> {
  readonly #lockPolicy: RowLockPolicy<Reply>
  readonly #options: LeaseBatcherOptions<Op, Reply>

  constructor(lockPolicy: RowLockPolicy<Reply>, options: LeaseBatcherOptions<Op, Reply>) {
    this.#lockPolicy = lockPolicy
    this.#options = options
  }

  /** The method is not async, which saves a promise for each operation. */
  run<Answer>(
    op: Op,
    call: CallOptions | undefined,
    parse: (reply: Reply) => Answer,
    lockRetryMs = Number.POSITIVE_INFINITY,
  ): Promise<Answer> {
    const { clock, isLocked } = this.#lockPolicy
    const { label, batcher, resend } = this.#options
    const startMonoMs = clock.monoMs()

    return batcher.run(op, call, (reply) => {
      if (!isLocked(reply)) return parse(reply)
      const deadlineMonoMs = Math.min(
        startMonoMs + (call?.timeoutMs ?? DEFAULT_TIMEOUT_MS),
        clock.monoMs() + lockRetryMs,
      )
      const lateMs = lockRetryMs === Number.POSITIVE_INFINITY ? (call?.lateMs ?? 0) : 0
      const limits = { deadlineMonoMs, lateMs }
      return retryWhileLocked(this.#lockPolicy, label, limits, (retry) => resend(op, retry)).then(parse)
    })
  }
}

export async function runUnbatched<Reply>(
  lockPolicy: RowLockPolicy<Reply>,
  label: string,
  call: CallOptions | undefined,
  send: (timeoutMs: number, spareMs: number) => Promise<Reply>,
): Promise<Reply> {
  const deadlineMonoMs = lockPolicy.clock.monoMs() + (call?.timeoutMs ?? DEFAULT_TIMEOUT_MS)
  const limits = { deadlineMonoMs, lateMs: call?.lateMs ?? 0 }
  const sendWithin = (attempt: CallOptions | undefined) =>
    send(statementTimeoutMs(attempt) ?? DEFAULT_TIMEOUT_MS, extraConnectMs(attempt))

  const reply = await sendWithin(call)
  return lockPolicy.isLocked(reply) ? retryWhileLocked(lockPolicy, label, limits, sendWithin) : reply
}

async function retryWhileLocked<Reply>(
  { clock, seeLocks, isLocked, pause }: RowLockPolicy<Reply>,
  label: string,
  { deadlineMonoMs, lateMs }: { readonly deadlineMonoMs: number; readonly lateMs: number },
  send: (retry: CallOptions) => Promise<Reply>,
): Promise<Reply> {
  const fractionMs = RESERVED_FRACTION * (deadlineMonoMs - clock.monoMs())
  const reservedMs = Math.max(RESERVED_MS_MIN, Math.min(RESERVED_MS_MAX, fractionMs))

  for (let attempt = 1; ; attempt++) {
    await pause?.(attempt, deadlineMonoMs - clock.monoMs())
    const retry = { timeoutMs: deadlineMonoMs - clock.monoMs(), lateMs }
    // The first statement may only have been slow, so the first retry can also start in the time for a late answer.
    const remainingMs = attempt === 1 ? (statementTimeoutMs(retry) as number) : retry.timeoutMs
    if (remainingMs <= reservedMs) {
      throw new StoreError(
        `${label} timed out, because another transaction has kept the row of this key locked: see ${seeLocks}`,
        { outcome: 'none' },
      )
    }

    const reply = await send(retry)
    if (!isLocked(reply)) return reply
  }
}
