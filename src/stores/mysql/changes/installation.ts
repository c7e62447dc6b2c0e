// Installs and repairs a change log, from which caches learn of changed rows. Triggers write each change to a table
// called the inbox. Caches copy the changes to a second table, the log, and read them there.
//
// Migrations and restores drop these objects, or leave the triggers outdated. `repair` runs when a cache starts to
// follow the log (`start`), and again while the cache is following (`later`).

import { addRecordedColumns, checkColumnsExist } from '../../../cache/follow/columns.js'
import { digest } from '../../../cache/follow/digest.js'
import { retryWhileLocked, warnOutdatedTriggers } from '../../../cache/follow/repair.js'
import { LOSS_RECORD } from '../../../cache/follow/sql-log.js'
import type { TableInspection } from '../../../cache/follow/types.js'
import { systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { appendScript } from '../../../core/log-text.js'
import { ManagedDatabase } from '../../shared/sql/database.js'
import { createExecutor, type Executor } from '../../shared/sql/driver.js'
import type { FeatureSchema } from '../../shared/sql/schema.js'
import { databaseNameSql } from '../driver/catalog.js'
import type { MysqlResult } from '../driver/client.js'
import { errorCodeOf } from '../driver/failure.js'
import type { MysqlDriver } from '../driver/mysql2.js'
import { NOW_US_SQL, qualifiedName, quoteIdentifier, quoteLiteral } from '../driver/names.js'
import { type InstalledTrigger, inspectChangeLog, queryAsText, readAccounts, readInstalledTriggers } from './catalog.js'
import { TurnTakenError, withGaleraMutex } from './galera-mutex.js'
import {
  buildTriggers,
  type ChangeLogTables,
  createChangeTablesSql,
  FIRST_INBOX_ID,
  type FollowedTable,
  findRecordedColumns,
  recordGapSql,
  UNRECORDED_TYPES,
} from './sql.js'

export const CHANGE_LOG_CALL = { label: 'a statement of the change log', timeoutMs: 30_000 }
const FIRST_VERSION_LABEL = ''
/**
 * How long a CREATE or DROP waits for a table's lock. The application's writes to that table are blocked during the
 * wait, so this is the lowest value that MySQL allows.
 */
const LOCK_WAIT_SECONDS = 1
const LOCK_WAIT_TIMEOUT = 1205
/** Galera aborts a statement with this error, even a read of the catalog, if it delays another node's DDL. */
const DEADLOCK = 1213
const isAbortedByGalera = (error: unknown): boolean => errorCodeOf(error) === DEADLOCK
const isLockConflict = (error: unknown): boolean =>
  errorCodeOf(error) === LOCK_WAIT_TIMEOUT || isAbortedByGalera(error) || error instanceof TurnTakenError

/** The difference between the installed and the desired triggers of one table. */
interface TriggerPlan {
  /** The name that the application passed, which may be qualified with the database. */
  readonly name: string
  readonly table: FollowedTable
  readonly installedTriggers: readonly InstalledTrigger[]
  readonly statements: readonly string[]
  /** Whether the installed triggers record each change, even if they are outdated. */
  readonly recordsAllChanges: boolean
}

interface PlanContext {
  readonly when: 'start' | 'later'
  /** The change log's triggers on all tables. */
  readonly allTriggers: readonly InstalledTrigger[]
  isDefinerDropped(definer: string): boolean
  mayDefinerBeDropped(definer: string): boolean
}

export class ChangeLogInstallation {
  readonly database: ManagedDatabase<MysqlResult>
  /** Maps the application's name for a table (`shop.users`) to the name that its triggers record (`users`). */
  readonly recordedNames = new Map<string, string>()
  readonly allColumns = new Map<string, readonly string[]>()
  readonly #driver: MysqlDriver
  readonly #catalog: Executor<MysqlResult>
  readonly #logTables: ChangeLogTables
  readonly #followedTables: readonly string[]
  readonly #chosenColumns: ReadonlyMap<string, readonly string[]>
  #hasWarned = false

  constructor(
    driver: MysqlDriver,
    logTables: ChangeLogTables,
    followedTables: readonly string[],
    chosenColumns: ReadonlyMap<string, readonly string[]>,
  ) {
    this.#driver = driver
    const { query } = createExecutor(driver, CHANGE_LOG_CALL)
    this.#catalog = { query: (...args) => retryWhileLocked(systemClock, isAbortedByGalera, () => query(...args)) }
    this.#logTables = logTables
    this.#followedTables = followedTables
    this.#chosenColumns = chosenColumns

    const schema: FeatureSchema = {
      name: 'the tables of the change log',
      database: driver.database,
      loss: 'Recorded changes were lost, so the caches that follow this log are cleared',
      inspect: (executor) => inspectChangeLog(executor, driver.database, logTables.name),
      create: async () => {
        const { missing, wasInstalled } = await inspectChangeLog(this.#catalog, driver.database, logTables.name)
        // A restore that has just brought the inbox back drops the log next, and fails if Holdfast recreates it.
        if (missing.length === 0) return
        // If the inbox was lost, it may have held changes that no cache has read. The log is then emptied. Each cache
        // finds that its position in the log is gone, and clears itself.
        const emptiesLog = wasInstalled && missing.includes(logTables.name)
        // A trigger may have tried to write to the missing inbox. The trigger's transaction then holds a lock on the
        // inbox's name until the transaction ends. CREATE TABLE can time out on that lock, so it is retried.
        const createTables = (): Promise<void> =>
          driver.runDdl(CHANGE_LOG_CALL.label, createChangeTablesSql(logTables, { emptiesLog }), LOCK_WAIT_SECONDS)
        await retryWhileLocked(systemClock, isLockConflict, createTables)
      },
      // Existing tables need no update. Without this method, `install` would call `create` and not wait for a restore.
      update: async () => 'usable',
    }
    this.database = new ManagedDatabase(driver, schema, { migrate: true, clock: systemClock })
  }

  async repair(when: 'start' | 'later'): Promise<void> {
    const plans = await this.#planAfterRestore(when)
    const missingTable = this.#followedTables.find((name) => !plans.some((plan) => plan.name === name))
    if (when === 'start' && missingTable !== undefined) throw notATableError(missingTable)

    for (const plan of plans) this.#registerTable(plan, when)

    const { database } = this.#driver
    const { name: logName } = this.#logTables
    const triggerDdl = plans.flatMap(({ statements }) => statements)
    if ((await inspectChangeLog(this.#catalog, database, logName)).missing.length > 0) {
      await this.database.install().catch((error) => {
        throw this.#withPrivilegeAdvice(error, [...createChangeTablesSql(this.#logTables), ...triggerDdl])
      })
    }
    await this.#recordLossIfTruncated()

    const failures: unknown[] = []
    for (const { statements } of plans.filter((plan) => plan.statements.length > 0)) {
      const runDdl = (): Promise<void> => this.#driver.runDdl(CHANGE_LOG_CALL.label, statements, LOCK_WAIT_SECONDS)
      const updateTriggers = (): Promise<void> =>
        withGaleraMutex(this.database.executor(CHANGE_LOG_CALL), qualifiedName(database, `${logName}_log`), runDdl)
      const pendingUpdate =
        when === 'start' ? retryWhileLocked(systemClock, isLockConflict, updateTriggers) : updateTriggers()
      await pendingUpdate.catch((error) => failures.push(error))
    }

    if (failures.length > 0) {
      const failure = this.#withPrivilegeAdvice(failures[0], triggerDdl)
      if ((await this.inspect()).isBlind) throw failure
      // The repair failed, but changes are still recorded. The failure may be harmless: the repair at the start also
      // tries to recreate up-to-date triggers, as a precaution, if another account defined them. This process may lack
      // the right to recreate them. So warn only if the triggers are really outdated.
      const isOutdated = (await this.#planTriggers('later')).some(({ statements }) => statements.length > 0)
      if (isOutdated && !this.#hasWarned) warnOutdatedTriggers(systemClock, this.#followedTables, failure)
    }
    this.#hasWarned = failures.length > 0
    if (missingTable !== undefined) throw notATableError(missingTable)
  }

  /** Returns a hash of the columns and triggers, and `isBlind`: whether some changes currently go unrecorded. */
  async inspect(): Promise<TableInspection> {
    const plans = await this.#planTriggers('later')
    const tableStructures = plans.map(({ table, installedTriggers }) => [
      table.columns,
      installedTriggers.map(({ name, created, definer }) => [name, created, definer]),
    ])
    return {
      structure: digest(tableStructures),
      partitions: '',
      isBlind: plans.some(({ recordsAllChanges }) => !recordsAllChanges),
    }
  }

  #registerTable({ name, table }: TriggerPlan, when: 'start' | 'later'): void {
    const recordableColumns = table.columns
      .filter(([, type = '']) => !UNRECORDED_TYPES.test(type))
      .map(([column = '']) => column)
    if (when === 'start') checkColumnsExist(name, this.#chosenColumns.get(name), recordableColumns)

    this.recordedNames.set(name, table.name)
    const columnNames = table.columns.map(([column = '']) => column)
    this.allColumns.set(name, columnNames)
  }

  /**
   * Tells the caches that changes were lost if the inbox was truncated. Its ids start at `FIRST_INBOX_ID`, and TRUNCATE
   * resets the next id to 1. The loss record gets the current time in µs as its id, which exceeds `FIRST_INBOX_ID`.
   * Later ids continue from there, so the same TRUNCATE is not reported again.
   */
  async #recordLossIfTruncated(): Promise<void> {
    const inbox = qualifiedName(this.#driver.database, this.#logTables.name)
    const { query } = this.#catalog
    const [[, definition = ''] = []] = await queryAsText(this.#catalog, `SHOW CREATE TABLE ${inbox}`)
    const [, nextId] = / AUTO_INCREMENT=(\d+)/.exec(definition) ?? []
    if (Number(nextId) >= FIRST_INBOX_ID) return

    // With some values of sql_mode, SHOW CREATE TABLE omits AUTO_INCREMENT. To learn the next id for certain, insert a
    // dummy record that the caches ignore.
    const { insertId } = await query(`INSERT INTO ${inbox} (at_us, record) VALUES (${NOW_US_SQL}, '["-"]')`)
    if (insertId < FIRST_INBOX_ID)
      await query(`INSERT IGNORE INTO ${inbox} VALUES (${NOW_US_SQL}, ${NOW_US_SQL}, ${quoteLiteral(LOSS_RECORD)})`)
  }

  /**
   * A restore from a backup locks a table while it loads the rows, then creates its triggers, and fails if they exist.
   * So a later repair creates lost triggers only if they are still missing a moment after the table was seen unlocked.
   */
  async #planAfterRestore(when: 'start' | 'later'): Promise<TriggerPlan[]> {
    const plans = await this.#planTriggers(when)
    const unrecordedPlans = plans.filter(({ recordsAllChanges }) => !recordsAllChanges)
    if (when === 'start' || unrecordedPlans.length === 0) return plans

    const lockProbes = unrecordedPlans.map(
      ({ table }) => `SELECT 1 FROM ${quoteIdentifier('table', table.name)} LIMIT 1`,
    )
    await this.#driver.runDdl(CHANGE_LOG_CALL.label, lockProbes, LOCK_WAIT_SECONDS).catch((error: unknown) => {
      if (isLockConflict(error)) throw error
    })
    await this.database.awaitRestore(true)
    return this.#planTriggers(when)
  }

  async #planTriggers(when: 'start' | 'later'): Promise<TriggerPlan[]> {
    const catalog = this.#catalog
    const [[database, currentUser, ignoresCase] = []] = await queryAsText(
      catalog,
      `SELECT ${databaseNameSql(this.#driver.database)} AS db, CURRENT_USER() AS account,
        @@lower_case_table_names > 0 AS ignores_case`,
    )
    const foldCase = (name: string): string => (ignoresCase === '1' ? name.toLowerCase() : name)

    const allTriggers = await readInstalledTriggers(catalog, this.#driver.database, this.#logTables.name)
    const accounts = allTriggers.some(({ definer }) => definer !== currentUser)
      ? await readAccounts(catalog)
      : undefined
    const isDefinerDropped = (definer: string): boolean => accounts?.includes(definer) === false
    // A trigger runs as its definer, the account that created it, and fails if that has been dropped. A process that
    // may not list accounts cannot tell, so its repair at the start recreates the trigger as a precaution.
    const mayDefinerBeDropped = (definer: string): boolean =>
      when === 'start' && accounts === undefined && definer !== currentUser && !definer.startsWith('root@')
    const context: PlanContext = { when, allTriggers, isDefinerDropped, mayDefinerBeDropped }

    const plans: TriggerPlan[] = []
    for (const name of this.#followedTables) {
      const isQualified = foldCase(name).startsWith(foldCase(`${database}.`))
      const table =
        (await this.#readTable(name)) ??
        (isQualified ? await this.#readTable(name.slice(`${database}.`.length)) : undefined)
      if (table === undefined) continue

      const tableTriggers = allTriggers.filter((trigger) => foldCase(trigger.table) === foldCase(table.name))
      plans.push(this.#planTable(name, table, tableTriggers, context))
    }
    return plans
  }

  #planTable(
    name: string,
    table: FollowedTable,
    triggers: readonly InstalledTrigger[],
    { when, allTriggers, isDefinerDropped, mayDefinerBeDropped }: PlanContext,
  ): TriggerPlan {
    const chosenColumns = this.#chosenColumns.get(name)
    const desiredTriggers = buildTriggers(this.#logTables, table, chosenColumns)
    const wholeRowTriggers = buildTriggers(this.#logTables, table, undefined)
    const isForWholeRows = ({ label }: InstalledTrigger): boolean =>
      label === FIRST_VERSION_LABEL || label === wholeRowTriggers[0]?.label
    /** True for this version's choice of columns, and for another version's if that includes them. */
    const hasChosenColumns = (trigger: InstalledTrigger): boolean => {
      if (chosenColumns === undefined || isForWholeRows(trigger)) return false
      const recordedColumns = findRecordedColumns(table, trigger.body)
      const isMissing = ([column = '']: readonly string[]) =>
        chosenColumns.includes(column) && !recordedColumns.includes(column)
      return trigger.label === desiredTriggers[0]?.label || !table.columns.some(isMissing)
    }

    const statements = desiredTriggers.flatMap((desired, eventIndex) => {
      // A trigger with this name may be on a different table, because a renamed table keeps its triggers.
      const existing = allTriggers.find((trigger) => trigger.name === desired.name)
      if (existing === undefined) return [desired.sql]

      const isOnThisTable = triggers.includes(existing)
      const isUsable = isOnThisTable && !isDefinerDropped(existing.definer) && !mayDefinerBeDropped(existing.definer)
      if (when === 'later' && isUsable && hasChosenColumns(existing)) return []

      // Another version of the application may need what the existing trigger records.
      const mergedColumns = isForWholeRows(existing)
        ? undefined
        : addRecordedColumns(chosenColumns, findRecordedColumns(table, existing.body))
      const mergedTrigger = buildTriggers(this.#logTables, table, mergedColumns)[eventIndex] ?? desired
      const { label, sql } = when === 'later' ? mergedTrigger : desired
      return isUsable && existing.label === label ? [] : [dropTriggerSql(desired.name), sql]
    })
    if (statements.length > 0) statements.push(recordGapSql(this.#logTables, table.name))

    const obsoleteTriggers = triggers.filter(
      (trigger) => !desiredTriggers.some((desired) => desired.name === trigger.name),
    )
    statements.push(...obsoleteTriggers.map((trigger) => dropTriggerSql(trigger.name)))

    const tableNameLiteral = `'${Buffer.from(table.name).toString('hex')}'`
    const recordsChanges = (trigger: InstalledTrigger): boolean =>
      trigger.body.includes(tableNameLiteral) &&
      !isDefinerDropped(trigger.definer) &&
      (isForWholeRows(trigger) || hasChosenColumns(trigger))
    const recordsAllChanges = desiredTriggers.every(({ event }) =>
      triggers.some((trigger) => trigger.event === event && recordsChanges(trigger)),
    )
    return { name, table, installedTriggers: triggers, statements, recordsAllChanges }
  }

  async #readTable(name: string): Promise<FollowedTable | undefined> {
    const columns = await queryAsText(
      this.#catalog,
      `SELECT column_name, data_type, column_type FROM information_schema.columns
      WHERE table_schema = ${databaseNameSql(this.#driver.database)} AND table_name = ${quoteLiteral(name)}
      ORDER BY ordinal_position`,
    )
    return columns.length === 0 ? undefined : { name, columns }
  }

  #withPrivilegeAdvice(cause: unknown, statements: readonly string[]): unknown {
    if (this.#driver.classify(cause) !== 'denied') return cause
    const advice = 'Run this SQL as an administrator. The user needs SELECT, INSERT, DELETE and TRIGGER afterwards'
    const adminScript = `DELIMITER //\n${statements.join('//\n')}//`
    const reason = ((cause as Error).cause as Error).message
    const message = appendScript(`${reason}. ${advice}`, adminScript)
    return new StoreError(message, { outcome: 'none', permanent: true, cause })
  }
}

const dropTriggerSql = (trigger: string): string => `DROP TRIGGER IF EXISTS ${quoteIdentifier('trigger', trigger)}`

const notATableError = (name: string): InvalidArgumentError =>
  new InvalidArgumentError('table', name, "must be an existing table of the pool's database")
