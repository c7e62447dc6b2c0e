// A simulated database on a virtual clock. It has a change log, outages, and a connection pool that the cache's loads
// and followers share.
import type { ChangeSourceBackend, RowChange } from '../../../src/cache/follow/types.js'
import type { Clock } from '../../../src/core/clock.js'
import { deferred } from '../../../src/core/deferred.js'
import { sleep } from '../../../src/core/sleep.js'

export const DATABASE_DOWN = new Error('the database is down')
const POOL_SIZE = 10

export class Database {
  /** The committed changes. A position in the log is an index of this list. */
  readonly changes: RowChange[] = []
  readonly #clock: Clock
  readonly #waitingQueries: (() => void)[] = []
  #busyConnections = 0
  #outage: Promise<void> | 'refuses' | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** How many queries run or wait for a connection. */
  get pendingQueries(): number {
    return this.#busyConnections + this.#waitingQueries.length
  }

  /** Runs `effect` when the query has a connection, and responds `ms` later. */
  async query<Result>(ms: number, effect: () => Result): Promise<Result> {
    if (this.#busyConnections < POOL_SIZE) this.#busyConnections++
    else await new Promise<void>((resolve) => this.#waitingQueries.push(resolve))

    try {
      if (this.#outage === 'refuses') throw DATABASE_DOWN
      await this.#outage
      const result = effect()
      if (ms > 0) await sleep(this.#clock, ms)
      return result
    } finally {
      const startNextQuery = this.#waitingQueries.shift()
      if (startNextQuery === undefined) this.#busyConnections--
      else startNextQuery()
    }
  }

  /** Begins an outage, and returns the function that ends it. */
  startOutage(kind: 'hangs' | 'refuses'): () => void {
    const { promise, resolve } = deferred()
    this.#outage = kind === 'hangs' ? promise : kind
    return () => {
      this.#outage = undefined
      resolve()
    }
  }

  /** A read of the log takes several statements, and each of them waits for a connection. */
  readonly changeSource: ChangeSourceBackend = {
    kind: 'change-source',
    open: async () => ({
      id: 'log',
      end: () => this.query(0, () => String(this.changes.length)),
      read: async (position) => {
        for (let statement = 1; statement < 3; statement++) await this.query(0, () => {})
        const { changes } = this
        return this.query(0, () => ({ changes: changes.slice(+position), position: String(changes.length), ageMs: 0 }))
      },
      rewind: async (position) => position,
      maintain: () => this.query(0, () => {}),
      inspect: () => this.query(0, () => ({ structure: 's', partitions: 'p', isBlind: false })),
      release: async () => {},
    }),
  }
}
