// Remembers the tokens that this process has admitted. With `concurrent`, a lock may be shared only if the fence already
// has the grant's token. Reading that token without a lock would fix the transaction's snapshot too early.
import { systemClock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'

/** A forgotten resource only costs one exclusive lock. */
const RESOURCES_MAX = 10_000

export class RaisedToken {
  readonly token: number
  /** The latest admission of the token in this process. */
  latest: { readonly connection: number; readonly atMs: number } | undefined
  /** The connection that last raised the token. Its transaction may still be open, or may have rolled back. */
  #raisedBy: number | undefined
  #isCommitted = false
  #running: Promise<unknown> | undefined

  constructor(token: number) {
    this.token = token
  }

  /**
   * Runs `check`, which resolves with whether it had to raise the token. Until the token is known to be committed, the
   * checks take turns: two of them would deadlock if both had a shared lock and then had to raise the token. Resolves
   * with false if its turn did not come within `waitMs`.
   */
  async run(connection: number, waitMs: number, check: (isShared: boolean) => Promise<boolean>): Promise<boolean> {
    const untilMs = systemClock.monoMs() + waitMs
    while (this.#running !== undefined && !this.#isCommitted) {
      const [leftMs, waiting] = [untilMs - systemClock.monoMs(), new AbortController()]
      // The running check may be waiting for this very transaction.
      if (leftMs <= 0 && this.#raisedBy === connection) break
      if (leftMs <= 0) return false
      await Promise.race([this.#running, sleep(systemClock, leftMs, { signal: waiting.signal })])
      waiting.abort()
    }
    const checking = check(this.#raisedBy !== undefined).then((hasRaised) => {
      if (hasRaised) this.#raisedBy = connection
      else if (this.#raisedBy !== connection) this.#isCommitted = true
    })
    const settle = (): void => {
      if (this.#running === running) this.#running = undefined
    }
    const running: Promise<unknown> = checking.then(settle, settle)
    this.#running ??= running
    await checking
    return true
  }
}

export class RaisedTokens {
  readonly #byResource = new Map<string, RaisedToken>()

  of(resource: string, token: number): RaisedToken {
    const known = this.#byResource.get(resource)
    if (known?.token === token) return known
    const raised = new RaisedToken(token)
    if (known !== undefined && known.token > token) return raised
    this.#byResource.delete(resource)
    this.#byResource.set(resource, raised)
    const [oldest = ''] = this.#byResource.keys()
    if (this.#byResource.size > RESOURCES_MAX) this.#byResource.delete(oldest)
    return raised
  }
}
