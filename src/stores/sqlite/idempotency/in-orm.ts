// Reads and writes the idempotency records of `onceInTransaction` through the transaction of an ORM. The functions are
// generators that yield `[sql, ...values]` and receive the rows, so they serve synchronous and asynchronous ORMs alike.
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { RecordState, RecordTransition } from '../../../idempotency/protocol.js'
import { tablesRepairedWarning } from '../../shared/sql/schema.js'
import { checkOrmTransaction, isMissingTableInOrm, runThroughOrm, type SqlSteps } from '../driver/orm.js'
import { encodeRecordRow, parseRecordRow, type RecordsSql } from './sql.js'

export type DecideRecord<Answer> = (record: RecordState | undefined, nowMs: number) => RecordTransition<Answer>

interface RecordsTable {
  readonly name: string
  readonly sql: RecordsSql
  /** The consequence of dropping the table, for the warning. */
  readonly loss: string
  readonly clock: Clock
  readonly prunedMax: number
}

type OrmStepRunner = <Answer>(tx: unknown, key: string, decide: DecideRecord<Answer>) => Answer | Promise<Answer>

export function createOrmStepRunner({ name, sql, loss, clock, prunedMax }: RecordsTable): OrmStepRunner {
  /**
   * The value that SQLite's `schema_version` had when the table was known to exist. If the table is missing later, the
   * version shows why. A higher version means that the table was dropped, which causes a warning. A lower version means
   * that the transaction that created the table was rolled back, which needs no warning.
   */
  let versionWithTable: number | undefined

  function* readSchemaVersion(): SqlSteps<number> {
    const [[schemaVersion] = []] = yield ['SELECT schema_version FROM pragma_schema_version']
    return Number(schemaVersion)
  }

  /**
   * Takes the write lock by deleting expired records, and creates the table and its index if necessary.
   *
   * This must precede the read. Of two concurrent requests with the same key, the second then waits here until the
   * first has committed. If it began with a read, it would get an older snapshot and miss the first one's record.
   */
  function* lockAndPrepareTable(): SqlSteps<void> {
    try {
      yield [sql.deleteExpired, Math.floor(clock.wallMs()), prunedMax]
      if (versionWithTable !== undefined) return
    } catch (error) {
      if (!isMissingTableInOrm(error)) throw error
      const wasDropped = versionWithTable !== undefined && (yield* readSchemaVersion()) > versionWithTable
      yield [sql.createTable]
      if (wasDropped) warn(clock, tablesRepairedWarning({ name: 'the table', loss }, [name]))
    }

    yield [sql.createIndex]
    versionWithTable = yield* readSchemaVersion()
  }

  function* runStep<Answer>(tx: unknown, key: string, decide: DecideRecord<Answer>): SqlSteps<Answer> {
    yield* checkOrmTransaction(tx)
    yield* lockAndPrepareTable()

    const [row] = yield [sql.loadAsJson, key]
    const [recordJson] = row ?? []
    const storedRecord = parseRecordRow(row && JSON.parse(String(recordJson)))
    const { record, answer } = decide(storedRecord, Math.floor(clock.wallMs()))
    if (record !== storedRecord && record !== undefined) yield [sql.save, ...encodeRecordRow(key, record)]
    return answer
  }

  return (tx, key, decide) => runThroughOrm(tx, runStep(tx, key, decide))
}
