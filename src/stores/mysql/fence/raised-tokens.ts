// Remembers the tokens that this process has admitted. With `concurrent`, a lock may be shared only if the fence already
// has the grant's token. Reading that token without a lock would fix the transaction's snapshot too early.
import { BoundedMap } from '../../../core/bounded-map.js'
import { systemClock } from '../../../core/clock.js'
import { waitAtMost } from '../../../core/time-limit.js'

/** A forgotten resource only costs one exclusive lock. */
const RESOURCES_MAX = 10_000

export class RaisedToken {
  readonly token: number
  /** The connection that last raised the token. Its transaction may still be open, or may have rolled back. */
  #raisedBy: number | undefined
  #isCommitted = false
  #running: Promise<unknown> | undefined

  constructor(token: number) {
    this.token = token
  }

  /** Records an admission of the token. */
  recordAdmission(connection: number, hasRaised: boolean): void {
    if (hasRaised) this.#raisedBy = connection
    else if (this.#raisedBy !== connection) this.#isCommitted = true
  }

  /**
   * Runs `check`, which resolves with whether it had to raise the token. Until the token is known to be committed, the
   * checks take turns: two of them would deadlock if both had a shared lock and then had to raise the token. Resolves
   * with false if its turn did not come within `waitMs`.
   */
  async runCheck(connection: number, waitMs: number, check: (isShared: boolean) => Promise<boolean>): Promise<boolean> {
    const untilMs = systemClock.monoMs() + waitMs
    while (this.#running !== undefined && !this.#isCommitted) {
      const leftMs = untilMs - systemClock.monoMs()
      // The running check may be waiting for this very transaction.
      if (leftMs <= 0 && this.#raisedBy === connection) break
      if (leftMs <= 0) return false
      await waitAtMost(systemClock, leftMs, this.#running)
    }
    const checking = check(this.#isCommitted || this.#raisedBy !== undefined).then((hasRaised) =>
      this.recordAdmission(connection, hasRaised),
    )
    const settle = (): void => {
      if (this.#running === running) this.#running = undefined
    }
    const running: Promise<unknown> = checking.then(settle, settle)
    this.#running ??= running
    await checking
    return true
  }
}

/** Shared by all fences of the process, since an application may create a fence for each call. */
const byRow = new BoundedMap<RaisedToken>(RESOURCES_MAX)

/** `row` identifies the resource's row: its server, table and key. */
export function getRaisedToken(row: string, token: number): RaisedToken {
  const known = byRow.get(row)
  if (known?.token === token) return known
  const raised = new RaisedToken(token)
  if (known !== undefined && known.token > token) return raised
  byRow.set(row, raised)
  return raised
}
