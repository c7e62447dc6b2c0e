// Deletes expired rows in the background while a store is in use. Each pass deletes a bounded number of rows. Some
// processes exit after a single call, and the table must stay small even then. So the very first write of a process
// starts a small pass. Later passes are frequent while they find rows to delete, and rare otherwise.
import type { Clock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import { untraced } from '../../core/telemetry.js'
import { warn } from '../../core/warnings.js'

/** The size of the first pass. Every process pays for this pass, however short its life. */
const FIRST_PASS_ROWS = 100
/** The interval is the number of writes between two passes. The longest interval is `rowsPerPass` times this factor. */
const INTERVAL_FACTOR_MAX = 16
/** If a pass deletes less than this share of the rows that it was allowed to delete, the interval doubles. */
const WORTHWHILE_SHARE = 0.05
/**
 * A warning is given after this many failed passes in a row. A single failure usually comes from an outage or a
 * shutdown, which the application already sees in its own calls.
 */
const FAILURES_TO_WARN = 3
/** How long `close` waits for a running pass, in case the server does not answer. */
const CLOSE_WAIT_MS = 1_000

/** The result of one pass. */
export interface Pass<Place> {
  /** The number of deleted rows. */
  readonly forgotten: number
  /** The position for the next pass of `pruneAll`. Undefined if the pass reached the end. */
  readonly last: Place | undefined
}

/** How one table is pruned. */
export interface Prunable<Place> {
  /** The position before the first row. */
  readonly start: Place
  /**
   * How many rows a pass examines at most. This is also the smallest number of writes between two passes. The two
   * numbers are equal so that pruning keeps up even if each write adds a row.
   */
  readonly rowsPerPass: number
  /**
   * Examines at most `limit` rows through an index, and deletes the expired ones. Skips locked rows.
   *
   * `pruneAll` passes `after`, the position at which its previous pass stopped. A background pass gets no position,
   * because a short-lived process could not remember one. It must find its rows through an index on the expiry, or from
   * a position that is stored in the database.
   */
  pass(limit: number, after?: Place): Promise<Pass<Place>>
}

/** Decides when the passes of one table run. No call waits for a pass, and one pass runs at a time. */
export class Pruning<Place> {
  readonly #table: Prunable<Place>
  readonly #clock: Clock
  readonly #name: string
  #limit: number
  #interval: number
  #writesLeft = 1
  #failures = 0
  #running: Promise<void> | undefined

  /** `name` appears in a warning: "the leases in MySQL". */
  constructor(table: Prunable<Place>, { clock, name }: { clock: Clock; name: string }) {
    this.#table = table
    this.#clock = clock
    this.#name = name
    this.#limit = Math.min(FIRST_PASS_ROWS, table.rowsPerPass)
    this.#interval = table.rowsPerPass
  }

  /** Call this after each successful operation that may have added a row. */
  countWrite(): void {
    if (--this.#writesLeft > 0 || this.#running !== undefined) return
    this.#writesLeft = this.#interval
    this.#running = untraced(() => this.#pass()).finally(() => {
      this.#running = undefined
    })
  }

  /** Lets a running pass finish, since the application usually ends its pool next. Starts no further pass. */
  async close(): Promise<void> {
    this.#writesLeft = Number.POSITIVE_INFINITY
    if (this.#running === undefined) return
    const finished = new AbortController()
    void this.#running.then(() => finished.abort())
    await sleep(this.#clock, CLOSE_WAIT_MS, { signal: finished.signal })
  }

  async #pass(): Promise<void> {
    const { rowsPerPass } = this.#table
    const limit = this.#limit
    this.#limit = rowsPerPass
    try {
      const { forgotten } = await this.#table.pass(limit)
      const wasWorthwhile = forgotten >= WORTHWHILE_SHARE * limit
      const interval = wasWorthwhile ? rowsPerPass : Math.min(2 * this.#interval, INTERVAL_FACTOR_MAX * rowsPerPass)
      this.#writesLeft += interval - this.#interval
      this.#interval = interval
      this.#failures = 0
    } catch (cause) {
      if (++this.#failures < FAILURES_TO_WARN) return
      warn(this.#clock, {
        code: 'HOLDFAST_PRUNING_FAILED',
        key: this.#name,
        summary: `expired rows of ${this.#name} cannot be deleted, so the table grows`,
        cause,
        nextStep: 'Fix the cause, and pruning resumes automatically',
      })
    }
  }
}

/** Prunes the whole table. Returns the number of deleted rows. */
export async function pruneAll<Place>(table: Prunable<Place>): Promise<number> {
  let count = 0
  for (let after: Place | undefined = table.start; after !== undefined; ) {
    const { forgotten, last }: Pass<Place> = await table.pass(table.rowsPerPass, after)
    count += forgotten
    after = last
  }
  return count
}
