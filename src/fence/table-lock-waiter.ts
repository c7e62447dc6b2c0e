// Lets `fence.transaction` wait for a migration or a backup that has locked the fence's table.
//
// A statement that waits for that lock looks like one on a silent connection, so the fence gives it up. But the server
// keeps it waiting, and each further attempt would occupy one more connection. So after a silence, each attempt first
// tests the table's lock. While the table is locked, calls wait without a connection. They share one test a second,
// because on MySQL a test occupies its connection for that long.
import type { Clock } from '../core/clock.js'
import { sleep } from '../core/sleep.js'
import type { Grant } from '../protocol/contract.js'
import type { LockWaitMonitor } from './lock-wait-monitor.js'
import { NoResponseError } from './response-timeouts.js'

const POLL_MS = 1_000
const POLLS_PER_REPORT = 5

class TableLockedError extends Error {}

/** What a pool's latest attempt has found out about the table. After a silence or another failure, that is `unknown`. */
type TableState = { readonly is: 'unknown' } | { readonly is: 'locked'; readonly nextTestMs: number }

export class TableLockWaiter {
  readonly #clock: Clock
  readonly #waits: LockWaitMonitor
  /** The pools that have had a silence, until an attempt finds the table free. For any other pool, it counts as free. */
  readonly #suspects = new WeakMap<object, TableState>()

  constructor(clock: Clock, waits: LockWaitMonitor) {
    this.#clock = clock
    this.#waits = waits
  }

  /** Runs an attempt, and repeats it for as long as its call of `test` finds the table locked. */
  async retryWhileLocked<T>(pool: object, grants: readonly Grant[], attempt: () => Promise<T>): Promise<T> {
    for (let polls = 1; ; polls++) {
      try {
        if (this.#takeTurn(pool)) return await attempt()
      } catch (error) {
        if (!(error instanceof TableLockedError)) {
          if (error instanceof NoResponseError || this.#suspects.has(pool)) this.#suspects.set(pool, { is: 'unknown' })
          throw error
        }
        this.#suspects.set(pool, { is: 'locked', nextTestMs: this.#clock.monoMs() + POLL_MS })
      }
      await sleep(this.#clock, POLL_MS)
      if (polls % POLLS_PER_REPORT === 0) this.#waits.reportLockedTable(grants[0]?.key ?? '', polls * POLL_MS)
    }
  }

  /** Call this once the attempt has its connection, because the silence can come while it waits for the pool. */
  async throwIfLocked(pool: object, isLocked: () => Promise<boolean>): Promise<void> {
    if (!this.#suspects.has(pool)) return
    if (await isLocked()) throw new TableLockedError()
    this.#suspects.delete(pool)
  }

  /** Returns whether an attempt may start. */
  #takeTurn(pool: object): boolean {
    const table = this.#suspects.get(pool)
    if (table?.is !== 'locked') return true
    const nowMs = this.#clock.monoMs()
    if (nowMs < table.nextTestMs) return false
    this.#suspects.set(pool, { is: 'locked', nextTestMs: nowMs + POLL_MS })
    return true
  }
}
