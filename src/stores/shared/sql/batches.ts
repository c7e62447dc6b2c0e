// Sends lease operations in batches or alone. The server skips a row that another transaction has locked, and that
// operation is sent again until the call's time is nearly over. So a locked row delays no other key.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { Batcher } from '../batcher.js'
import { extraConnectMs, statementTimeoutMs } from '../call-options.js'
import { DEFAULT_TIMEOUT_MS } from './driver.js'

/**
 * If a retry is sent just before the call times out, its answer may come too late, and the outcome is then unknown. So
 * the end of the call's time is reserved, and no retry starts in it. The reserve is `RESERVED_SHARE` of the time that
 * is left before the first retry, kept between `RESERVED_MS_MIN` and `RESERVED_MS_MAX`.
 */
const RESERVED_SHARE = 0.25
const RESERVED_MS_MIN = 100
const RESERVED_MS_MAX = 1_000

/**
 * For how long a renewal is retried while its row is locked. A call with several renewals answers only when all of them
 * are done. One locked row would delay the other renewals, so such a call stops retrying early.
 */
export const renewalLockRetryMs = (renewals: number): number => (renewals === 1 ? Number.POSITIVE_INFINITY : 250)

/** How an engine reports locked rows. */
export interface RowLockPolicy<Reply> {
  readonly clock: Clock
  /** The view in which the server shows its row locks. */
  readonly seeLocks: string
  isLocked(reply: Reply): boolean
  /** Waits before a retry, for a server that does not wait for the lock itself. `attempt` counts from 1. */
  pause?(attempt: number, leftMs: number): Promise<void>
}

export interface LeaseBatcherOptions<Op, Reply> {
  /** Names the operation in error messages: "an acquire". */
  readonly label: string
  readonly batcher: Batcher<Op, Reply>
  /** Sends an operation whose row was locked. */
  resend(op: Op, timeoutMs: number): Promise<Reply>
}

/** The operations of one kind: acquire, renew or release. */
export class LeaseBatcher<Op, Reply> {
  readonly #locks: RowLockPolicy<Reply>
  readonly #options: LeaseBatcherOptions<Op, Reply>

  constructor(locks: RowLockPolicy<Reply>, options: LeaseBatcherOptions<Op, Reply>) {
    this.#locks = locks
    this.#options = options
  }

  /**
   * Sends the operation, and resolves to `read(reply)`. While the row is locked, the operation is sent again, for at
   * most `lockedMs`. The method is not async, which saves a promise for each operation.
   */
  run<Answer>(
    op: Op,
    call: CallOptions | undefined,
    read: (reply: Reply) => Answer,
    lockedMs = Number.POSITIVE_INFINITY,
  ): Promise<Answer> {
    const { clock, isLocked } = this.#locks
    const { label, batcher, resend } = this.#options
    const startMonoMs = clock.monoMs()
    return batcher.run(op, call, (reply) => {
      if (!isLocked(reply)) return read(reply)
      const endMonoMs = Math.min(startMonoMs + (call?.timeoutMs ?? DEFAULT_TIMEOUT_MS), clock.monoMs() + lockedMs)
      return retryLocked(this.#locks, label, endMonoMs, (timeoutMs) => resend(op, timeoutMs)).then(read)
    })
  }
}

/** Sends an operation outside of any batch, and again while its row is locked. */
export async function runUnbatched<Reply>(
  locks: RowLockPolicy<Reply>,
  label: string,
  call: CallOptions | undefined,
  send: (timeoutMs: number, spareMs?: number) => Promise<Reply>,
): Promise<Reply> {
  const timeoutMs = call?.timeoutMs ?? DEFAULT_TIMEOUT_MS
  const endMonoMs = locks.clock.monoMs() + timeoutMs
  const reply = await send(statementTimeoutMs(call) ?? timeoutMs, extraConnectMs(call))
  return locks.isLocked(reply) ? retryLocked(locks, label, endMonoMs, send) : reply
}

async function retryLocked<Reply>(
  { clock, seeLocks, isLocked, pause }: RowLockPolicy<Reply>,
  label: string,
  endMonoMs: number,
  send: (timeoutMs: number) => Promise<Reply>,
): Promise<Reply> {
  const share = RESERVED_SHARE * (endMonoMs - clock.monoMs())
  const reservedMs = Math.max(RESERVED_MS_MIN, Math.min(RESERVED_MS_MAX, share))
  for (let attempt = 1; ; attempt++) {
    await pause?.(attempt, endMonoMs - clock.monoMs())
    const leftMs = endMonoMs - clock.monoMs()
    if (leftMs <= reservedMs) {
      throw new StoreError(
        `${label} timed out, because another transaction has kept the row of this key locked: see ${seeLocks}`,
        { outcome: 'none' },
      )
    }
    const reply = await send(leftMs)
    if (!isLocked(reply)) return reply
  }
}
