// Batches operations on idempotency records: concurrent requests to claim a key share one statement, and so do
// concurrent requests to store a result. The batch statement handles only the common cases, and gives up on a locked
// row. Each operation that the batch leaves undecided is then sent alone, so that it delays no other key.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { Batcher } from '../../shared/batcher.js'
import { statementTimeoutMs } from '../../shared/call-options.js'
import type { ManagedDatabase } from '../../shared/sql/database.js'
import type { RowValues } from '../../shared/sql/driver.js'
import type { PostgresDriver } from '../driver/driver.js'
import { isPerKeyError } from '../driver/failure.js'

export interface RecordBatcherOptions<Op, Answer> {
  readonly driver: PostgresDriver
  readonly database: ManagedDatabase
  readonly clock: Clock
  /** Names the operation in error messages: "a claim". */
  readonly label: string
  /** Takes the operations as a JSON array. Each row begins with the number of an operation, counted from 1. */
  readonly text: string
  /** Operations with the same key go into different statements. */
  keyOf(op: Op): string
  /** Returns undefined if the row leaves the operation undecided. */
  parseRow(row: RowValues, op: Op): Answer | undefined
  runUnbatched(op: Op, call: CallOptions | undefined): Promise<Answer>
}

export class RecordBatcher<Op, Answer> {
  readonly #options: RecordBatcherOptions<Op, Answer>
  readonly #batcher: Batcher<Op, RowValues | undefined>
  #inFlight = 0

  constructor(options: RecordBatcherOptions<Op, Answer>) {
    const { driver, clock, keyOf } = options
    this.#options = options
    this.#batcher = new Batcher({
      clock,
      keyOf,
      statements: driver.batchesInFlight,
      send: (ops, timeoutMs, spareMs) => this.#send(ops, timeoutMs, spareMs),
      isPerKeyError: () => false,
    })
  }

  /**
   * If no other operation is in flight, `op` is sent alone at once. A batch of one would gain nothing. It could also
   * leave `op` undecided, which costs a second round trip.
   */
  async run(op: Op, call: CallOptions | undefined): Promise<Answer> {
    const { clock, parseRow: read, runUnbatched: sendAlone } = this.#options
    try {
      if (this.#inFlight++ === 0) return await sendAlone(op, call)
      const startMonoMs = clock.monoMs()
      const row = await this.#batcher.run(op, call)
      return (row && read(row, op)) ?? (await sendAlone(op, shortened(call, clock.monoMs() - startMonoMs)))
    } finally {
      this.#inFlight--
    }
  }

  async #send(ops: readonly Op[], timeoutMs: number | undefined, spareMs: number): Promise<(RowValues | undefined)[]> {
    const { driver, database, label, text } = this.#options
    const statement = { text, values: [JSON.stringify(ops)], prepared: true }
    const { rows } = await database.withRetryAndRepair({ label, timeoutMs, spareMs }, (leftMs) =>
      driver.run(statement, { label, timeoutMs: leftMs, spareMs }).catch((error: unknown) => {
        // One key may have caused this error, but the server has rolled back the whole batch. Returning no rows leaves
        // all operations undecided, so each operation is sent again alone.
        if (error instanceof StoreError && (isPerKeyError(error) || driver.classify(error) === 'conflict'))
          return { rows: [] }
        throw error
      }),
    )
    const byNumber = new Map(rows.map((row) => [Number(row[0]), row]))
    return ops.map((_, i) => byNumber.get(i + 1))
  }
}

function shortened(call: CallOptions | undefined, byMs: number): CallOptions | undefined {
  const timeoutMs = statementTimeoutMs(call)
  return timeoutMs === undefined ? undefined : { timeoutMs: Math.max(1, timeoutMs - byMs) }
}
