// The table of a fence or of `onceInTransaction` is created in the application's transaction, when a statement misses it.
import { describeCauses } from '../../../core/causes.js'
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import { tablesRepairedWarning } from '../../shared/sql/schema.js'
import type { RowValues } from './client.js'
import type { SqlStep, SqlSteps } from './steps.js'

interface ApplicationTable {
  readonly name: string
  readonly createSql: string
  /** The consequence of dropping the table, for the warning. */
  readonly loss: string
  readonly clock: Clock
}

/**
 * Runs a statement on the table, and returns its rows. `database` is any object that identifies the database. `indexSql`
 * runs at the table's first use, and after it was created again.
 */
type WithTable = (database: object, statement: SqlStep, indexSql?: string) => SqlSteps<readonly RowValues[]>

/** An ORM may keep the driver's error as the cause of its own. */
export const isCausedByMissingTable = (error: unknown): boolean => describeCauses(error).includes('no such table')

function* readSchemaVersion(): SqlSteps<number> {
  const [[schemaVersion] = []] = yield ['SELECT schema_version FROM pragma_schema_version']
  return Number(schemaVersion)
}

export function createTableOnDemand({ name, createSql, loss, clock }: ApplicationTable): WithTable {
  /**
   * For each database, SQLite's `schema_version` at a time when the table existed. The table can disappear in two ways.
   * If it is dropped, the version rises, and the user is warned of lost data. If the transaction that created the table
   * is rolled back, the version falls, and no warning is needed.
   */
  const versionWithTable = new WeakMap<object, number>()

  return function* (database, statement, indexSql) {
    const knownVersion = versionWithTable.get(database)
    let rows: readonly RowValues[] | undefined
    try {
      rows = yield statement
      if (knownVersion !== undefined) return rows
    } catch (error) {
      if (!isCausedByMissingTable(error)) throw error
      const wasDropped = knownVersion !== undefined && (yield* readSchemaVersion()) > knownVersion
      yield [createSql]
      if (wasDropped) warn(clock, tablesRepairedWarning({ name: 'the table', loss }, [name]))
    }

    if (indexSql !== undefined) yield [indexSql]
    versionWithTable.set(database, yield* readSchemaVersion())
    return rows ?? (yield statement)
  }
}
