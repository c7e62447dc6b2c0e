// Deletes expired rows in the background while a store is in use. Each pass examines a bounded number of rows, and
// thereby pays for a number of writes. A process pays in advance, beginning at its first write, so the table stays
// small however early the process exits.
import type { Clock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import { untraced } from '../../core/telemetry.js'
import { warn } from '../../core/warnings.js'

/**
 * Each write may add a row, and with random keys most examined rows are live. The table stops growing once one in this
 * many rows has expired, which is at 4/3 of its live rows.
 */
const ROWS_PER_WRITE = 4
/** The size of the first passes. Every process runs one, however short its life. */
const PASS_ROWS_MIN = 100
/** Big passes cost less for each row, so passes grow by this many rows with each write of the process. */
const PASS_GROWTH_PER_WRITE = 0.25
/** A process that rarely writes starts a pass at its first write after this time. */
const PASS_INTERVAL_MS_MAX = 60_000
/** A rest lasts for this share of the writes since the last worthwhile pass, so the table grows by at most this share. */
const REST_SHARE = 0.25
/** The longest rest, in writes, is `rowsPerPass` times this factor. */
const REST_FACTOR_MAX = 16
/** A pass is worthwhile if it deletes this share of the rows that it may examine. */
const WORTHWHILE_SHARE = 0.05
/**
 * A warning is given after this many failed passes in a row. A single failure usually comes from an outage or a
 * shutdown, which the application already sees in its own calls.
 */
const FAILURES_TO_WARN = 3
/** How long `close` waits for the remaining passes, in case the server does not answer. */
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
  /** How many rows a pass examines at most. */
  readonly rowsPerPass: number
  /**
   * Examines at most `limit` rows through an index, and deletes the expired ones. Skips locked rows.
   *
   * `pruneAll` passes `after`, the position at which its previous pass stopped. A background pass gets no position,
   * because a short-lived process could not remember one. It must find its rows by itself: through an index on the
   * expiry, from a position that is stored in the database, or by sampling pages, as on Postgres.
   */
  pass(limit: number, after?: Place): Promise<Pass<Place>>
}

/** Decides when the passes of one table run. No call waits for a pass, and one pass runs at a time. */
export class Pruning<Place> {
  readonly #table: Prunable<Place>
  readonly #clock: Clock
  readonly #name: string
  #writes = 0
  /** The number of writes that the passes so far have paid for. The next write starts a pass. */
  #paidWrites = 0
  #writesAtWorthwhilePass = 0
  #passMonoMs = 0
  /** While `closing`, new writes do not count, but passes still pay for the earlier ones. */
  #state: 'open' | 'closing' | 'closed' = 'open'
  #failures = 0
  #running: Promise<void> | undefined

  /** `name` appears in a warning: "the leases in MySQL". */
  constructor(table: Prunable<Place>, { clock, name }: { clock: Clock; name: string }) {
    this.#table = table
    this.#clock = clock
    this.#name = name
  }

  /** Call this after each successful operation that may have added a row. */
  countWrite(): void {
    if (this.#state !== 'open') return
    this.#writes++
    if (this.#running !== undefined) return
    if (this.#writes <= this.#paidWrites && this.#clock.monoMs() < this.#passMonoMs + PASS_INTERVAL_MS_MAX) return
    this.#paidWrites = this.#writes - 1
    this.#running = untraced(() => this.#catchUp())
  }

  /** Waits briefly until all writes are paid for, since the application usually ends its pool next. */
  async close(): Promise<void> {
    if (this.#state === 'open') this.#state = 'closing'
    if (this.#running !== undefined) {
      const finished = new AbortController()
      void this.#running.then(() => finished.abort())
      await sleep(this.#clock, CLOSE_WAIT_MS, { signal: finished.signal })
    }
    this.#state = 'closed'
  }

  /** Runs passes until they have also paid for the writes that arrive meanwhile. */
  async #catchUp(): Promise<void> {
    while (this.#paidWrites < this.#writes && this.#state !== 'closed') await this.#pass()
    this.#passMonoMs = this.#clock.monoMs()
    this.#running = undefined
  }

  #nextLimit(): number {
    const owedRows = (this.#writes - this.#paidWrites) * ROWS_PER_WRITE
    // MySQL prepares a statement for each limit, so there are only a few different ones.
    const steps = Math.ceil(Math.max(owedRows, this.#writes * PASS_GROWTH_PER_WRITE) / PASS_ROWS_MIN)
    return Math.min(this.#table.rowsPerPass, steps * PASS_ROWS_MIN)
  }

  /** The number of writes for which pruning rests after it has found too little. */
  #restWrites(): number {
    const quietWrites = this.#writes - this.#writesAtWorthwhilePass
    return Math.min(REST_SHARE * quietWrites, REST_FACTOR_MAX * this.#table.rowsPerPass)
  }

  async #pass(): Promise<void> {
    const limit = this.#nextLimit()
    try {
      const { forgotten, last } = await this.#table.pass(limit)
      this.#paidWrites += limit / ROWS_PER_WRITE
      if (forgotten >= WORTHWHILE_SHARE * limit) this.#writesAtWorthwhilePass = this.#writes
      // Pruning rests only at the end of the table, because expired rows may follow any number of live ones.
      if (last === undefined) this.#paidWrites += this.#restWrites()
      this.#failures = 0
    } catch (cause) {
      this.#paidWrites = this.#writes + this.#table.rowsPerPass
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
