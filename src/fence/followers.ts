// Lets one transaction check its grants against the fence, while other transactions with the same grants wait for it.
//
// Only an arriving call schedules another check. A fixed number of workers makes no call while all of them wait, so two
// hung checks then block the rest. If those checks hang while connecting, pg's `connectionTimeoutMillis` ends them.
// A repeating timer would also add checks while they wait for a stalled holder, and a few keys would exhaust the pool.
import type { Clock, Timer } from '../core/clock.js'

/** A check can hang on a silent connection. So after this time, a follower starts a second check. */
const SECOND_CHECK_MS = 3_000
/**
 * Both checks can hang in a step without a limit, such as a login. This wait doubles for each further check, because
 * each has a connection, and a long wait for the previous holder would soon use up the application's pool.
 */
const THIRD_CHECK_MS = 20_000

/** The time from a follower's arrival to the next check, while `checks` are running. */
const nextCheckMs = (checks: number): number => (checks < 2 ? SECOND_CHECK_MS : THIRD_CHECK_MS * 2 ** (checks - 2))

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
    if (group.timer === undefined) {
      group.timer = this.#clock.setTimer(nextCheckMs(group.checks), () => {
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
        if (group.followers.length === 0) {
          // This check is not replaced, so the next follower gets a shorter wait.
          group.timer?.cancel()
          group.timer = undefined
        }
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
