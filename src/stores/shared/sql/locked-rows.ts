// Repeats an operation while another transaction has locked the row of its key, until the call's time is nearly over.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'

/**
 * The last part of a call's time, in which nothing is sent: the answer might come too late, and the outcome would be
 * unknown. A share of the whole, within these limits.
 */
const RESERVED_SHARE = 0.25
const RESERVED_MS_MIN = 100
const RESERVED_MS_MAX = 1_000

/** How long a renewal retries a locked row. One of several gives up soon, since the others wait for its answer. */
export const lockedRenewalMs = (renewals: number): number => (renewals === 1 ? Number.POSITIVE_INFINITY : 250)

export interface LockedRowOptions<Answer> {
  readonly clock: Clock
  /** Names the operation in error messages: "a renewal". */
  readonly label: string
  /** The view in which the server shows its row locks. */
  readonly seeLocks: string
  readonly endMonoMs: number
  isLocked(answer: Answer): boolean
  /** Waits before an attempt, for a server that answers at once that a row is locked. */
  pause?(attempt: number): Promise<void>
}

/**
 * Sends an operation that was answered with "locked" again, until it gets another answer. Rejects with a StoreError of
 * outcome `none`.
 */
export async function untilUnlocked<Answer>(
  { clock, label, seeLocks, endMonoMs, isLocked, pause }: LockedRowOptions<Answer>,
  send: (leftMs: number) => Promise<Answer>,
): Promise<Answer> {
  const share = RESERVED_SHARE * (endMonoMs - clock.monoMs())
  const reservedMs = Math.max(RESERVED_MS_MIN, Math.min(RESERVED_MS_MAX, share))
  for (let attempt = 0; ; attempt++) {
    await pause?.(attempt)
    const leftMs = endMonoMs - clock.monoMs()
    if (leftMs <= reservedMs) {
      throw new StoreError(
        `${label} was not done: another transaction has kept the row of this key locked: see ${seeLocks}`,
        { outcome: 'none' },
      )
    }
    const answer = await send(leftMs)
    if (!isLocked(answer)) return answer
  }
}
