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

export interface RecordBatcherOptions<Op, Outcome> {
  readonly driver: PostgresDriver
  readonly database: ManagedDatabase
  readonly clock: Clock
  readonly label: string
  /** The batch's SQL. It takes the operations as a JSON array. Each row begins with an operation's position, from 1. */
  readonly text: string
  /** Operations with the same key go into different statements. */
  keyOf(op: Op): string
  /** Returns undefined if the row leaves the operation undecided. */
  parseRow(row: RowValues, op: Op): Outcome | undefined
  runUnbatched(op: Op, call: CallOptions | undefined): Promise<Outcome>
}

export class RecordBatcher<Op, Outcome> {
  readonly #options: RecordBatcherOptions<Op, Outcome>
  readonly #batcher: Batcher<Op, RowValues | undefined>
  #operationsInFlight = 0

  constructor(options: RecordBatcherOptions<Op, Outcome>) {
    const { driver, clock, keyOf } = options
    this.#options = options
    this.#batcher = new Batcher({
      clock,
      keyOf,
      statements: driver.batchesInFlight,
      flushScheduler: driver.flushScheduler,
      send: (ops, timeoutMs, spareMs) => this.#sendBatch(ops, timeoutMs, spareMs),
      // `#sendBatch` handles such errors itself.
      isPerKeyError: () => false,
    })
  }

  /**
   * If no other operation is in flight, `op` is sent alone at once. A batch of one would gain nothing. It could also
   * leave `op` undecided, which costs a second round trip.
   */
  async run(op: Op, call: CallOptions | undefined): Promise<Outcome> {
    const { clock, parseRow, runUnbatched } = this.#options
    const isOnlyOperation = this.#operationsInFlight === 0
    this.#operationsInFlight++
    try {
      if (isOnlyOperation) return await runUnbatched(op, call)

      const startMonoMs = clock.monoMs()
      const row = await this.#batcher.run(op, call)
      const batchOutcome = row && parseRow(row, op)
      return batchOutcome ?? (await runUnbatched(op, subtractFromTimeout(call, clock.monoMs() - startMonoMs)))
    } finally {
      this.#operationsInFlight--
    }
  }

  async #sendBatch(
    ops: readonly Op[],
    timeoutMs: number | undefined,
    spareMs: number,
  ): Promise<(RowValues | undefined)[]> {
    const { driver, database, label, text } = this.#options
    const statement = { text, values: [JSON.stringify(ops)], prepared: true }
    const { rows } = await database.withRetryAndRepair({ label, timeoutMs, spareMs }, (remainingMs) =>
      driver.run(statement, { label, timeoutMs: remainingMs, spareMs }).catch((error: unknown) => {
        // One key may have caused this error, but the server has rolled back the whole batch. Returning no rows leaves
        // all operations undecided, so each operation is sent again alone.
        if (error instanceof StoreError && (isPerKeyError(error) || driver.classify(error) === 'conflict'))
          return { rows: [] }
        throw error
      }),
    )

    const parseOrdinal = ([ordinal]: RowValues): number => Number(ordinal)
    const rowsByOrdinal = new Map(rows.map((row) => [parseOrdinal(row), row]))
    return ops.map((_, i) => rowsByOrdinal.get(i + 1))
  }
}

function subtractFromTimeout(call: CallOptions | undefined, elapsedMs: number): CallOptions | undefined {
  const timeoutMs = statementTimeoutMs(call)
  return timeoutMs === undefined ? undefined : { timeoutMs: Math.max(1, timeoutMs - elapsedMs) }
}
