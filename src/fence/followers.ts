// Lets one transaction check its grants against the fence, while other transactions with the same grants wait for it.
import type { Clock, Timer } from '../core/clock.js'

/** A check can hang on a silent connection. So after this time, a follower starts a second check. */
const FOLLOW_MS = 3_000
/** Each check has a connection. With more, a long wait for the previous holder would use up the application's pool. */
const CHECKS_MAX = 2

export interface Turn {
  /** Whether other transactions with the same grants wait for this one, or have been checking beside it. */
  hasCompany(): boolean
  /** Starts the transactions that wait for this one. */
  startFollowers(): void
  /** Call this when the transaction has ended. If followers are left, the check has failed, and the next replaces it. */
  end(): void
}

/** The transactions with the same grants, until one of their checks succeeds. */
interface Group {
  checks: number
  hasCompany: boolean
  readonly followers: ((turn: Turn) => void)[]
  timer?: Timer | undefined
}

const STARTED: Turn = { hasCompany: () => false, startFollowers() {}, end() {} }

export class Followers {
  readonly #clock: Clock
  readonly #groups = new Map<string, Group>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns undefined if another transaction is checking these grants. Then call `follow`. */
  lead(id: string): Turn | undefined {
    if (this.#groups.has(id)) return undefined
    const group: Group = { checks: 0, hasCompany: false, followers: [] }
    this.#groups.set(id, group)
    return this.#addCheck(id, group)
  }

  follow(id: string): Promise<Turn> {
    const group = this.#groups.get(id) as Group
    group.hasCompany = true
    if (group.checks < CHECKS_MAX && group.timer === undefined) {
      group.timer = this.#clock.setTimer(FOLLOW_MS, () => {
        group.timer = undefined
        this.#letNextCheck(id, group)
      })
      group.timer.keepAlive(false)
    }
    return new Promise((resolve) => group.followers.push(resolve))
  }

  #addCheck(id: string, group: Group): Turn {
    let isChecking = true
    group.checks++
    return {
      hasCompany: () => isChecking && group.hasCompany,
      startFollowers: () => {
        isChecking = false
        this.#dissolve(id, group)
      },
      end: () => {
        group.checks--
        this.#letNextCheck(id, group)
        if (group.checks === 0) this.#dissolve(id, group)
      },
    }
  }

  #letNextCheck(id: string, group: Group): void {
    const resume = group.followers.shift()
    if (resume !== undefined) resume(this.#addCheck(id, group))
  }

  #dissolve(id: string, group: Group): void {
    if (this.#groups.get(id) === group) this.#groups.delete(id)
    group.timer?.cancel()
    for (const resume of group.followers.splice(0)) resume(STARTED)
  }
}
