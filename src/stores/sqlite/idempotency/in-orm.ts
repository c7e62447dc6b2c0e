// The statements of `onceInTransaction` in the transaction of an ORM.
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { RecordState, RecordStep } from '../../../idempotency/protocol.js'
import { repairTrouble } from '../../shared/sql/schema.js'
import { checkOrmTransaction, lacksTable, runSteps, type Steps } from '../driver/orm.js'
import { decodeRecord, encodeRecord, type RecordsSql } from './sql.js'

/** Applies a rule of the protocol to the record of a key. */
export type Rule<Answer> = (record: RecordState | undefined, nowMs: number) => RecordStep<Answer>

interface RecordsTable {
  readonly name: string
  readonly sql: RecordsSql
  readonly loss: string
  readonly clock: Clock
  /** How many expired records a step deletes at most. */
  readonly prunedMax: number
}

type OrmStep = <Answer>(tx: unknown, key: string, rule: Rule<Answer>) => Answer | Promise<Answer>

/** Returns a function that reads a record, applies a rule and writes the result. */
export function ormStepOn({ name, sql, loss, clock, prunedMax }: RecordsTable): OrmStep {
  /**
   * SQLite's `schema_version` at a time when the table existed. If the table is missing later, a higher version means
   * that it was dropped. A lower version means that its creation was rolled back, which needs no warning.
   */
  let existedAt: number | undefined

  function* schemaVersion(): Steps<number> {
    return Number((yield ['SELECT schema_version FROM pragma_schema_version'])[0]?.[0])
  }

  /**
   * Runs first, because a write takes the database's lock. A concurrent request with the same key then waits. If it
   * began with a read, it would get an outdated snapshot.
   */
  function* deleteExpired(): Steps<void> {
    try {
      yield [sql.deleteExpired, Math.floor(clock.wallMs()), prunedMax]
      if (existedAt !== undefined) return
    } catch (error) {
      if (!lacksTable(error)) throw error
      const wasDropped = existedAt !== undefined && (yield* schemaVersion()) > existedAt
      yield [sql.table]
      if (wasDropped) warn(clock, repairTrouble({ name: 'the table', loss }, [name]))
    }
    yield [sql.index]
    existedAt = yield* schemaVersion()
  }

  function* step<Answer>(tx: unknown, key: string, rule: Rule<Answer>): Steps<Answer> {
    yield* checkOrmTransaction(tx)
    yield* deleteExpired()
    const [row] = yield [sql.loadAsJson, key]
    const before = decodeRecord(row && JSON.parse(String(row[0])))
    const { record, answer } = rule(before, Math.floor(clock.wallMs()))
    if (record !== before && record !== undefined) yield [sql.save, ...encodeRecord(key, record)]
    return answer
  }

  return (tx, key, rule) => runSteps(tx, step(tx, key, rule))
}
