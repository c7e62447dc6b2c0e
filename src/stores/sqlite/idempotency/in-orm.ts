// Reads and writes the idempotency records of `onceInTransaction` through the transaction of an ORM.
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { RecordState, RecordTransition } from '../../../idempotency/protocol.js'
import { tablesRepairedWarning } from '../../shared/sql/schema.js'
import { checkOrmTransaction, isMissingTableInOrm, runThroughOrm, type SqlSteps } from '../driver/orm.js'
import { encodeRecordRow, parseRecordRow, type RecordsSql } from './sql.js'

/** A function from idempotency/protocol.ts. Takes a key's record, and returns the next record and an answer. */
export type DecideRecord<Answer> = (record: RecordState | undefined, nowMs: number) => RecordTransition<Answer>

interface RecordsTable {
  readonly name: string
  readonly sql: RecordsSql
  readonly loss: string
  readonly clock: Clock
  /** The maximum number of expired records that one operation deletes. */
  readonly prunedMax: number
}

type OrmStep = <Answer>(tx: unknown, key: string, rule: DecideRecord<Answer>) => Answer | Promise<Answer>

/** Returns a function that reads a record, applies a rule and writes the result. */
export function createOrmStepRunner({ name, sql, loss, clock, prunedMax }: RecordsTable): OrmStep {
  /**
   * The value that SQLite's `schema_version` had when the table was known to exist. If the table is missing later, the
   * version shows why. A higher version means that the table was dropped, which causes a warning. A lower version means
   * that the transaction that created the table was rolled back, which needs no warning.
   */
  let existedAt: number | undefined

  function* schemaVersion(): SqlSteps<number> {
    return Number((yield ['SELECT schema_version FROM pragma_schema_version'])[0]?.[0])
  }

  /**
   * Must run before the record is read, because the DELETE takes the database's write lock. If two requests with the
   * same key run at once, the second request waits here until the first has committed. The second request then finds
   * the stored record. If it began with a read instead, it would get an older snapshot and miss that record.
   */
  function* deleteExpired(): SqlSteps<void> {
    try {
      yield [sql.deleteExpired, Math.floor(clock.wallMs()), prunedMax]
      if (existedAt !== undefined) return
    } catch (error) {
      if (!isMissingTableInOrm(error)) throw error
      const wasDropped = existedAt !== undefined && (yield* schemaVersion()) > existedAt
      yield [sql.createTable]
      if (wasDropped) warn(clock, tablesRepairedWarning({ name: 'the table', loss }, [name]))
    }
    yield [sql.createIndex]
    existedAt = yield* schemaVersion()
  }

  function* step<Answer>(tx: unknown, key: string, rule: DecideRecord<Answer>): SqlSteps<Answer> {
    yield* checkOrmTransaction(tx)
    yield* deleteExpired()
    const [row] = yield [sql.loadAsJson, key]
    const before = parseRecordRow(row && JSON.parse(String(row[0])))
    const { record, answer } = rule(before, Math.floor(clock.wallMs()))
    if (record !== before && record !== undefined) yield [sql.save, ...encodeRecordRow(key, record)]
    return answer
  }

  return (tx, key, rule) => runThroughOrm(tx, step(tx, key, rule))
}
