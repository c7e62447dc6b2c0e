// Lets one transaction check its grants against the fence, while other transactions with the same grants wait for it.
import type { Clock, Timer } from '../core/clock.js'

/**
 * A check can hang on a silent connection. So after this time, the next transaction starts its own check, and the others
 * follow that one. If all started, a long wait for the previous holder would use up the application's pool.
 */
const FOLLOW_MS = 3_000

export interface Turn {
  /** Whether other transactions with the same grants wait for this one, or have been checking beside it. */
  readonly hasCompany: boolean
  /** Starts the transactions that wait for this one. */
  readonly startFollowers: () => void
}

interface Check extends Turn {
  hasCompany: boolean
  /** Each is called with false if the check has taken too long. */
  readonly followers: ((mayStart: boolean) => void)[]
  timer?: Timer
}

const STARTED: Turn = { hasCompany: false, startFollowers() {} }

export class Followers {
  readonly #clock: Clock
  /** The check that new transactions follow, for each set of grants. */
  readonly #checks = new Map<string, Check>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns undefined if another transaction is checking these grants. Then call `follow`. */
  lead(id: string, hasCompany = false): Turn | undefined {
    if (this.#checks.has(id)) return undefined
    const startFollowers = (): void => {
      check.hasCompany = false
      this.#dismiss(id, check, true)
    }
    const check: Check = { hasCompany, startFollowers, followers: [] }
    this.#checks.set(id, check)
    return check
  }

  async follow(id: string): Promise<Turn> {
    const check = this.#checks.get(id) as Check
    check.hasCompany = true
    if (check.timer === undefined) {
      check.timer = this.#clock.setTimer(FOLLOW_MS, () => this.#dismiss(id, check, false))
      check.timer.keepAlive(false)
    }
    const mayStart = await new Promise<boolean>((resolve) => check.followers.push(resolve))
    return mayStart ? STARTED : (this.lead(id, true) ?? this.follow(id))
  }

  #dismiss(id: string, check: Check, mayStart: boolean): void {
    if (this.#checks.get(id) === check) this.#checks.delete(id)
    check.timer?.cancel()
    for (const resume of check.followers.splice(0)) resume(mayStart)
  }
}
