// Lets `fence.transaction` wait for a migration or a backup that has locked the fence's table.
//
// A statement that waits for that lock looks like one on a silent connection, so the fence gives it up. But the server
// keeps it waiting, and each further attempt would occupy one more connection. So after a silence, each attempt first
// tests the table's lock. While the table is locked, the call waits without a connection.
import type { Clock } from '../core/clock.js'
import { sleep } from '../core/sleep.js'
import type { Grant } from '../protocol/contract.js'
import { NoResponseError } from './responses.js'
import type { FenceWaits } from './waits.js'

const POLL_MS = 1_000
const POLLS_PER_REPORT = 5

class TableLockedError extends Error {}

export class TableLocks {
  readonly #clock: Clock
  readonly #waits: FenceWaits
  /** The pools on which a statement has had no response, and no later attempt has found the table free. */
  readonly #suspects = new WeakSet<object>()

  constructor(clock: Clock, waits: FenceWaits) {
    this.#clock = clock
    this.#waits = waits
  }

  /** Runs an attempt, and repeats it for as long as its call of `test` finds the table locked. */
  async outlast<T>(pool: object, grants: readonly Grant[], attempt: () => Promise<T>): Promise<T> {
    for (let polls = 1; ; polls++) {
      try {
        return await attempt()
      } catch (error) {
        if (error instanceof NoResponseError) this.#suspects.add(pool)
        if (!(error instanceof TableLockedError)) throw error
      }
      await sleep(this.#clock, POLL_MS)
      if (polls % POLLS_PER_REPORT === 0) this.#waits.reportLockedTable(grants[0]?.key ?? '', polls * POLL_MS)
    }
  }

  /** Call this once the attempt has its connection, because the silence can come while it waits for the pool. */
  async test(pool: object, isLocked: () => Promise<boolean>): Promise<void> {
    if (!this.#suspects.has(pool)) return
    if (await isLocked()) throw new TableLockedError()
    this.#suspects.delete(pool)
  }
}
