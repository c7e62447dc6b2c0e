// The steps of `fence.transaction` that Postgres and MySQL share. A holder's first transaction locks the fence's row
// exclusively and raises the token. The holder's later transactions take a shared lock, so they run concurrently. The
// next holder needs the exclusive lock, so it waits until all those transactions have ended.
import { type Clock, systemClock } from '../core/clock.js'
import type { Grant } from '../protocol/contract.js'
import { withGuardedConnection } from './connection-guard.js'
import { inKeyOrder } from './fence.js'
import { Followers } from './followers.js'
import { NoResponseError } from './responses.js'

/**
 * How a transaction has locked the fence. `outdated` means that the lock is exclusive, but the transaction took its
 * snapshot before it got the lock. That snapshot may lack the last writes of the previous holder.
 */
export type FenceLock = 'shared' | 'exclusive' | 'outdated'

export interface FencedDatabase<Tx> {
  /**
   * Begins a transaction, checks the grants against the fence in order, runs `use` with their locks, and commits.
   *
   * If the server never shares a lock, call `startFollowers` before the check. The transactions that wait for this one
   * then start by themselves. Otherwise this one would restart for ever, to get a shared lock for all of them.
   */
  transact<T>(
    grants: readonly Grant[],
    use: (tx: Tx, locks: readonly FenceLock[]) => Promise<T>,
    startFollowers: () => void,
  ): Promise<T>
  /**
   * Handles an error from checking the grants, such as a missing table. Returns whether another attempt may succeed.
   */
  repair(error: unknown): Promise<boolean>
}

const ATTEMPTS_MAX = 5

export class FencedTransactions {
  readonly #followers: Followers

  constructor(clock: Clock = systemClock) {
    this.#followers = new Followers(clock)
  }

  async run<Tx, Result>(
    database: FencedDatabase<Tx>,
    grant: Grant | readonly Grant[],
    work: ((tx: Tx) => Result | PromiseLike<Result>) | undefined,
  ): Promise<Result> {
    const grants = inKeyOrder(grant)
    // Suppose a new holder starts several transactions at once. Each would find the old token in the fence and take the
    // exclusive lock, so they would run one after another. To avoid that, only the first transaction starts, and the
    // others wait. If others are waiting, the first transaction raises the token and commits without running `work`. It
    // then starts again, and all the transactions run their `work` under the shared lock.
    const id = JSON.stringify(grants.map(({ key, token }) => [key, token]))
    const turn = this.#followers.lead(id) ?? (await this.#followers.follow(id))

    let hasBegunWork = false
    const use = async (tx: Tx, locks: readonly FenceLock[]) => {
      if (locks.includes('outdated') || (locks.includes('exclusive') && turn.hasCompany)) return undefined
      turn.startFollowers()
      hasBegunWork = true
      return work && withGuardedConnection(tx, work)
    }
    try {
      for (let attempt = 1; ; attempt++) {
        const result = await database.transact(grants, use, turn.startFollowers).catch(async (error: unknown) => {
          if (hasBegunWork || attempt >= ATTEMPTS_MAX) throw error
          if (!(error instanceof NoResponseError || (await database.repair(error)))) throw error
        })
        if (hasBegunWork) return result as Result
      }
    } finally {
      turn.startFollowers()
    }
  }
}
