// A database on a virtual clock, as the cache meets it: a pool that loads and followers share, outages, and a change log.
import type { ChangeSourceBackend, RowChange } from '../../../src/cache/follow/types.js'
import type { Clock } from '../../../src/core/clock.js'
import { deferred } from '../../../src/core/deferred.js'
import { sleep } from '../../../src/core/sleep.js'

export const DATABASE_DOWN = new Error('the database is down')
const CONNECTIONS = 10

export class Database {
  /** The committed changes. A position in the log is an index of this list. */
  readonly changes: RowChange[] = []
  readonly #clock: Clock
  readonly #waiting: (() => void)[] = []
  #busy = 0
  #outage: Promise<void> | 'refuses' | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** How many queries run or wait for a connection. */
  get pendingQueries(): number {
    return this.#busy + this.#waiting.length
  }

  /** Runs `effect` when the query has a connection, and responds `ms` later. */
  async query<Result>(ms: number, effect: () => Result): Promise<Result> {
    if (this.#busy < CONNECTIONS) this.#busy++
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    try {
      if (this.#outage === 'refuses') throw DATABASE_DOWN
      await this.#outage
      const result = effect()
      if (ms > 0) await sleep(this.#clock, ms)
      return result
    } finally {
      const next = this.#waiting.shift()
      if (next === undefined) this.#busy--
      else next()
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
