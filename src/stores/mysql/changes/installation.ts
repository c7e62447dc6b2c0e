// Installs and repairs a change log in MySQL. It compares the installed triggers with the wanted triggers, and creates
// or replaces them. Triggers write each change to a table called the inbox. Caches copy the changes from the inbox to a
// second table, the log, and read them there. A repair runs when a cache starts to follow (`start`), and again while
// the cache is following (`later`).
import { checkColumnsExist } from '../../../cache/follow/columns.js'
import { digest } from '../../../cache/follow/digest.js'
import { retryWhileLocked, warnOutdatedTriggers } from '../../../cache/follow/repair.js'
import { LOSS_RECORD } from '../../../cache/follow/sql-log.js'
import type { TableInspection } from '../../../cache/follow/types.js'
import { systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { ManagedDatabase } from '../../shared/sql/database.js'
import { createExecutor, type Executor } from '../../shared/sql/driver.js'
import type { FeatureSchema } from '../../shared/sql/schema.js'
import type { MysqlResult } from '../driver/client.js'
import { errorCodeOf } from '../driver/failure.js'
import type { MysqlDriver } from '../driver/mysql2.js'
import { NOW_US_SQL, quoteIdentifier, quoteLiteral } from '../driver/names.js'
import { type InstalledTrigger, inspectChangeLog, queryAsText, readAccounts, readInstalledTriggers } from './catalog.js'
import { TurnTakenError, withGaleraMutex } from './galera-mutex.js'
import {
  buildTriggers,
  type ChangeLogTables,
  createChangeTablesSql,
  FIRST_INBOX_ID,
  type FollowedTable,
  recordGapSql,
  UNRECORDED_TYPES,
} from './sql.js'

export const CHANGE_LOG_CALL = { label: 'a statement of the change log', timeoutMs: 30_000 }
/**
 * How long a CREATE or DROP waits for a table's lock. The application's writes to that table are blocked during the
 * wait, so this is the lowest value that MySQL allows.
 */
const LOCK_WAIT_SECONDS = 1
const LOCK_WAIT_TIMEOUT = 1205
/** Galera aborts a statement with this error, even a read of the catalog, if it delays another node's DDL. */
const DEADLOCK = 1213
const isAborted = (error: unknown): boolean => errorCodeOf(error) === DEADLOCK
const isLocked = (error: unknown): boolean =>
  errorCodeOf(error) === LOCK_WAIT_TIMEOUT || isAborted(error) || error instanceof TurnTakenError

/** The difference between the installed and the wanted triggers of one table. */
interface Plan {
  readonly name: string
  readonly table: FollowedTable
  readonly triggers: readonly InstalledTrigger[]
  readonly statements: readonly string[]
  /** Whether the installed triggers record each change, even if they are outdated. */
  readonly isRecorded: boolean
}

export class ChangeLogInstallation {
  readonly database: ManagedDatabase<MysqlResult>
  readonly recordedNames = new Map<string, string>()
  readonly allColumns = new Map<string, readonly string[]>()
  readonly #driver: MysqlDriver
  readonly #catalog: Executor<MysqlResult>
  readonly #own: ChangeLogTables
  readonly #tables: readonly string[]
  readonly #columns: ReadonlyMap<string, readonly string[]>
  #hasWarned = false

  constructor(
    driver: MysqlDriver,
    own: ChangeLogTables,
    tables: readonly string[],
    columns: ReadonlyMap<string, readonly string[]>,
  ) {
    this.#driver = driver
    const { query } = createExecutor(driver, CHANGE_LOG_CALL)
    this.#catalog = { query: (...args) => retryWhileLocked(systemClock, isAborted, () => query(...args)) }
    this.#own = own
    this.#tables = tables
    this.#columns = columns
    const schema: FeatureSchema = {
      name: 'the tables of the change log',
      loss: 'Recorded changes were lost, so the caches that follow this log are cleared',
      inspect: (executor) => inspectChangeLog(executor, own),
      create: async () => {
        const { missing, wasInstalled } = await inspectChangeLog(this.#catalog, own)
        // A restore that has just brought the inbox back drops the log next, and fails if Holdfast recreates it.
        if (missing.length === 0) return
        // If the inbox was lost, it may have held changes that no cache has read. The log is then emptied. Each cache
        // finds that its position in the log is gone, and clears itself.
        const emptiesLog = wasInstalled && missing.includes(own.name)
        // A trigger may have tried to write to the missing inbox. The trigger's transaction then holds a lock on the
        // inbox's name until the transaction ends. CREATE TABLE can time out on that lock, so it is retried.
        const run = (): Promise<void> =>
          driver.runDdl(CHANGE_LOG_CALL.label, createChangeTablesSql(own, { emptiesLog }), LOCK_WAIT_SECONDS)
        await retryWhileLocked(systemClock, isLocked, run)
      },
      // Existing tables need no update. Without this method, `install` would call `create` and not wait for a restore.
      update: async () => 'usable',
    }
    this.database = new ManagedDatabase(driver, schema, { migrate: true, clock: systemClock })
  }

  async repair(when: 'start' | 'later'): Promise<void> {
    const plans = await this.#planAfterRestore(when)
    const absent = this.#tables.find((name) => !plans.some((plan) => plan.name === name))
    if (when === 'start' && absent !== undefined) throw notATable(absent)
    for (const { name, table } of plans) {
      const names = table.columns.filter(([, type = '']) => !UNRECORDED_TYPES.test(type)).map(([column = '']) => column)
      if (when === 'start') checkColumnsExist(name, this.#columns.get(name), names)
      this.recordedNames.set(name, table.name)
      this.allColumns.set(
        name,
        table.columns.map(([column = '']) => column),
      )
    }

    const script = plans.flatMap(({ statements }) => statements)
    if ((await inspectChangeLog(this.#catalog, this.#own)).missing.length > 0) {
      await this.database.install().catch((error) => {
        throw this.#explain(error, [...createChangeTablesSql(this.#own), ...script])
      })
    }
    await this.#recordTruncation()
    const failures: unknown[] = []
    for (const { statements } of plans.filter((plan) => plan.statements.length > 0)) {
      const define = (): Promise<void> => this.#driver.runDdl(CHANGE_LOG_CALL.label, statements, LOCK_WAIT_SECONDS)
      const run = (): Promise<void> => withGaleraMutex(this.database.executor(CHANGE_LOG_CALL), this.#own.log, define)
      await (when === 'start' ? retryWhileLocked(systemClock, isLocked, run) : run()).catch((error) =>
        failures.push(error),
      )
    }
    if (failures.length > 0) {
      const failure = this.#explain(failures[0], script)
      if ((await this.inspect()).isBlind) throw failure
      // The repair failed, but changes are still recorded. The failure may be harmless: the repair at the start also
      // tries to recreate up-to-date triggers, as a precaution, if another account defined them. This process may lack
      // the right to recreate them. So warn only if the triggers are really outdated.
      const isOutdated = (await this.#plan('later')).some(({ statements }) => statements.length > 0)
      if (isOutdated && !this.#hasWarned) warnOutdatedTriggers(systemClock, this.#tables, failure)
    }
    this.#hasWarned = failures.length > 0
    if (absent !== undefined) throw notATable(absent)
  }

  async inspect(): Promise<TableInspection> {
    const plans = await this.#plan('later')
    const described = plans.map(({ table, triggers }) => [
      table.columns,
      triggers.map(({ name, created, definer }) => [name, created, definer]),
    ])
    return { structure: digest(described), partitions: '', isBlind: plans.some(({ isRecorded }) => !isRecorded) }
  }

  /**
   * Detects a TRUNCATE of the inbox. The inbox's ids start at `FIRST_ID`, and TRUNCATE resets the next id to 1. If the
   * next id is below `FIRST_ID`, this method inserts a record that tells the caches that changes were lost. The id of
   * that record is the current time in µs, which is a bigger number than `FIRST_ID`. Later ids continue from there, so
   * the same TRUNCATE is not reported again.
   */
  async #recordTruncation(): Promise<void> {
    const { inbox } = this.#own
    const { query } = this.#catalog
    const [[, definition = ''] = []] = await queryAsText(this.#catalog, `SHOW CREATE TABLE ${inbox}`)
    if (Number(/ AUTO_INCREMENT=(\d+)/.exec(definition)?.[1]) >= FIRST_INBOX_ID) return
    // With some values of sql_mode, SHOW CREATE TABLE omits AUTO_INCREMENT. To learn the next id for certain, insert a
    // dummy record that the caches ignore.
    const { insertId } = await query(`INSERT INTO ${inbox} (at_us, record) VALUES (${NOW_US_SQL}, '["-"]')`)
    if (insertId < FIRST_INBOX_ID)
      await query(`INSERT IGNORE INTO ${inbox} VALUES (${NOW_US_SQL}, ${NOW_US_SQL}, ${quoteLiteral(LOSS_RECORD)})`)
  }

  /**
   * A restore keeps a table locked while it loads the rows. It then creates the table's triggers, and stops if they
   * exist. So lost triggers are created only if they are still missing a moment after the table was seen unlocked.
   */
  async #planAfterRestore(when: 'start' | 'later'): Promise<Plan[]> {
    const plans = await this.#plan(when)
    const unrecorded = plans.filter(({ isRecorded }) => !isRecorded)
    if (when === 'start' || unrecorded.length === 0) return plans
    const reads = unrecorded.map(({ table }) => `SELECT 1 FROM ${quoteIdentifier('table', table.name)} LIMIT 1`)
    await this.#driver.runDdl(CHANGE_LOG_CALL.label, reads, LOCK_WAIT_SECONDS).catch((error: unknown) => {
      if (isLocked(error)) throw error
    })
    await this.database.awaitRestore(true)
    return this.#plan(when)
  }

  /** Returns a plan for each followed table that exists. */
  async #plan(when: 'start' | 'later'): Promise<Plan[]> {
    const catalog = this.#catalog
    const [[database, user, ignoresCase] = []] = await queryAsText(
      catalog,
      'SELECT DATABASE() AS db, CURRENT_USER() AS account, @@lower_case_table_names > 0 AS ignores_case',
    )
    const fold = (name: string): string => (ignoresCase === '1' ? name.toLowerCase() : name)
    const installed = await readInstalledTriggers(catalog, this.#own.name)
    const accounts = installed.some(({ definer }) => definer !== user) ? await readAccounts(catalog) : undefined
    const isDropped = (definer: string): boolean => accounts?.includes(definer) === false
    // A trigger runs with the rights of its definer, the account that created it. If that account has been dropped, the
    // trigger fails. This process may lack the right to list accounts, and then cannot tell whether a definer still
    // exists. In that case the repair at the start recreates the trigger as a precaution, unless the definer is root or
    // the account of this process.
    const isInDoubt = (definer: string): boolean =>
      when === 'start' && accounts === undefined && definer !== user && !definer.startsWith('root@')

    const plans: Plan[] = []
    for (const name of this.#tables) {
      const isQualified = fold(name).startsWith(fold(`${database}.`))
      const table =
        (await this.#find(name)) ?? (isQualified ? await this.#find(name.slice(`${database}.`.length)) : undefined)
      if (table === undefined) continue
      const triggers = installed.filter((trigger) => fold(trigger.table) === fold(table.name))
      const wanted = buildTriggers(this.#own, table, this.#columns.get(name))
      const whole = buildTriggers(this.#own, table, undefined)
      const drop = (trigger: string): string => `DROP TRIGGER IF EXISTS ${quoteIdentifier('trigger', trigger)}`
      const statements = wanted.flatMap((trigger, i) => {
        // A trigger with this name may be on a different table, because a renamed table keeps its triggers.
        const namesake = installed.find((other) => other.name === trigger.name)
        if (namesake === undefined) return [trigger.sql]
        // Two versions of the application may run at once, with different `columns` options. If each repair installed
        // its own columns, the two would keep replacing each other's triggers. So only the repair at the start installs
        // the chosen columns. If a later repair finds other columns, it installs triggers that record whole rows, which
        // suit both versions.
        const widened = when === 'later' && namesake.label !== trigger.label ? whole[i] : undefined
        const { label, sql } = widened ?? trigger
        const isSound = triggers.includes(namesake) && !isDropped(namesake.definer) && !isInDoubt(namesake.definer)
        return isSound && namesake.label === label ? [] : [drop(trigger.name), sql]
      })
      if (statements.length > 0) statements.push(recordGapSql(this.#own, table.name))
      const obsolete = triggers.filter((trigger) => !wanted.some((one) => one.name === trigger.name))
      const records = ({ body, definer, label }: InstalledTrigger, i: number): boolean =>
        body.includes(`'${Buffer.from(table.name).toString('hex')}'`) &&
        !isDropped(definer) &&
        ['', wanted[i]?.label, whole[i]?.label].includes(label)
      plans.push({
        name,
        table,
        triggers,
        statements: [...statements, ...obsolete.map((trigger) => drop(trigger.name))],
        isRecorded: wanted.every(({ event }, i) => triggers.some((one) => one.event === event && records(one, i))),
      })
    }
    return plans
  }

  async #find(name: string): Promise<FollowedTable | undefined> {
    const columns = await queryAsText(
      this.#catalog,
      `SELECT column_name, data_type, column_type FROM information_schema.columns
      WHERE table_schema = DATABASE() AND table_name = ${quoteLiteral(name)} ORDER BY ordinal_position`,
    )
    return columns.length === 0 ? undefined : { name, columns }
  }

  #explain(cause: unknown, statements: readonly string[]): unknown {
    if (this.#driver.classify(cause) !== 'denied') return cause
    const advice = 'Run this SQL as an administrator. The user needs SELECT, INSERT, DELETE and TRIGGER afterwards'
    const script = `DELIMITER //\n${statements.join('//\n')}//`
    const reason = ((cause as Error).cause as Error).message
    return new StoreError(`${reason}. ${advice}:\n${script}`, { outcome: 'none', permanent: true, cause })
  }
}

const notATable = (name: string): InvalidArgumentError =>
  new InvalidArgumentError('table', name, "must be an existing table of the pool's database")
