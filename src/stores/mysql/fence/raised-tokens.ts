// With the `concurrent` option, one holder's transactions share the lock on the fence's row. Only the first needs an
// exclusive lock, to raise the row's fencing token to its own. A transaction cannot read the row to learn whether it is
// the first, because a plain read would fix its snapshot too early. So the process remembers the tokens it has raised.
import { BoundedMap } from '../../../core/bounded-map.js'
import { systemClock } from '../../../core/clock.js'
import { waitAtMost } from '../../../core/time-limit.js'

/** An evicted resource only costs one exclusive lock. */
const RESOURCES_MAX = 10_000

export class RaisedToken {
  readonly token: number
  /** The connection that last raised the token. Its transaction may still be open, or may have rolled back. */
  #raisedByConnection: number | undefined
  #isCommitted = false
  /** The mutex of `runCheck`. Never rejects. */
  #runningCheck: Promise<unknown> | undefined

  constructor(token: number) {
    this.token = token
  }

  /** If another connection finds the token already in the row, it has been committed. */
  recordAdmission(connection: number, hasRaised: boolean): void {
    if (hasRaised) this.#raisedByConnection = connection
    else if (this.#raisedByConnection !== connection) this.#isCommitted = true
  }

  /**
   * Runs `check`, which resolves with whether it had to raise the token. Until the token is known to be committed, the
   * checks run one at a time: two of them would deadlock if both had a shared lock and then had to raise the token.
   * Resolves with false if `check` could not start within `waitMs`.
   */
  async runCheck(connection: number, waitMs: number, check: (isShared: boolean) => Promise<boolean>): Promise<boolean> {
    const deadlineMonoMs = systemClock.monoMs() + waitMs
    while (this.#runningCheck !== undefined && !this.#isCommitted) {
      const remainingMs = deadlineMonoMs - systemClock.monoMs()
      // The running check may be waiting for this very transaction.
      if (remainingMs <= 0 && this.#raisedByConnection === connection) break
      if (remainingMs <= 0) return false
      await waitAtMost(systemClock, remainingMs, this.#runningCheck)
    }

    const isShared = this.#isCommitted || this.#raisedByConnection !== undefined
    const checkResult = check(isShared).then((hasRaised) => this.recordAdmission(connection, hasRaised))
    const releaseMutex = (): void => {
      if (this.#runningCheck === settledCheck) this.#runningCheck = undefined
    }
    const settledCheck: Promise<unknown> = checkResult.then(releaseMutex, releaseMutex)
    // A check that has bypassed the mutex leaves it with its current owner.
    this.#runningCheck ??= settledCheck

    await checkResult
    return true
  }
}

/** Shared by all fences of the process, since an application may create a fence for each call. */
const tokensByRow = new BoundedMap<RaisedToken>(RESOURCES_MAX)

/** `rowId` identifies the resource's row: its server, table and key. Only the row's highest token is remembered. */
export function getRaisedToken(rowId: string, token: number): RaisedToken {
  const cachedToken = tokensByRow.get(rowId)
  if (cachedToken?.token === token) return cachedToken

  const newToken = new RaisedToken(token)
  if (cachedToken !== undefined && cachedToken.token > token) return newToken
  tokensByRow.set(rowId, newToken)
  return newToken
}
