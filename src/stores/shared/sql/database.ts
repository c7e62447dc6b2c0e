// Runs the statements of one feature, such as leases, on its tables. It creates the tables at the first use, repairs
// them after a drop, and repeats statements that the server rolled back because of other transactions.
import { backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { type Random, systemRandom } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import {
  createExecutor,
  DEFAULT_TIMEOUT_MS,
  type Executor,
  type FailureKind,
  INSTALL_TIMEOUT_MS,
  type QueryResult,
  type SqlCall,
  type SqlDriver,
  type Statement,
} from './driver.js'
import { Installer } from './installer.js'
import { RESTORE_POLL_MS } from './restore.js'
import { type FeatureSchema, missingTablesError, rethrowWithPrivilegeAdvice } from './schema.js'

const RETRY_BACKOFF = { minMs: 2, maxMs: 50 }

export interface ManagedDatabaseOptions {
  /** Whether a call may create and repair the tables. */
  readonly migrate: boolean
  readonly clock: Clock
  readonly random?: Random | undefined
}

/** Whether a call may still repair the tables. Each call repairs them at most once. */
type RepairState = 'forbidden' | 'allowed' | 'done'

/** Decides how a call continues after its statement has failed. */
function nextStep(failure: FailureKind, repair: RepairState): 'retry' | 'repair' | 'report missing' | 'fail' {
  if (failure === 'conflict') return 'retry'
  if (failure !== 'missing' || repair === 'done') return 'fail'
  return repair === 'allowed' ? 'repair' : 'report missing'
}

export class ManagedDatabase<Answer extends QueryResult = QueryResult> {
  readonly #driver: SqlDriver<Answer>
  readonly #schema: FeatureSchema
  readonly #options: ManagedDatabaseOptions
  readonly #installer: Installer
  /** The running installation or repair, which concurrent callers share. */
  #installing: Promise<void> | undefined
  /** Resolves when the running repair ends, even if the repair fails. Undefined if no repair is running. */
  #repairEnded: Promise<void> | undefined

  constructor(driver: SqlDriver<Answer>, schema: FeatureSchema, options: ManagedDatabaseOptions) {
    this.#driver = driver
    this.#schema = schema
    this.#options = options
    this.#installer = new Installer(driver, schema, options.clock)
  }

  /** For a caller that has used the tables without `attempt`. */
  noteTablesSeen(): void {
    this.#installer.hasSeenTables = true
  }

  /** Runs one statement and commits it. */
  run(statement: Statement, call: SqlCall): Promise<Answer> {
    return this.withRetryAndRepair(call, (timeoutMs) => this.#driver.run(statement, { ...call, timeoutMs }))
  }

  /** Returns an executor that runs each statement with `run`. */
  executor(call: SqlCall): Executor<Answer> {
    return createExecutor(this, call)
  }

  /** Returns an executor for the application's open transaction. */
  joinTransaction(tx: unknown): Promise<Executor<Answer>> {
    return this.#driver.joinTransaction(tx)
  }

  /**
   * Calls `send`, and calls it again after a conflict or after creating missing tables. `send` gets the time that is
   * left. It may run a whole transaction, provided that a failure rolls it back.
   *
   * Success counts as proof that the tables exist. So send a statement that needs none of them through the driver, or
   * the first installation would be reported as a loss of data.
   */
  async withRetryAndRepair<T>(call: SqlCall, send: (timeoutMs: number) => Promise<T>): Promise<T> {
    const { clock, migrate } = this.#options
    let endMonoMs = clock.monoMs() + (call.timeoutMs ?? DEFAULT_TIMEOUT_MS)
    let repair: RepairState = migrate ? 'allowed' : 'forbidden'
    // A restore of MySQL creates each table empty, and stops if a new row collides with a row that it then loads.
    if (this.#repairEnded !== undefined) endMonoMs = await this.#awaitRepair(this.#repairEnded, call, endMonoMs)
    for (let attempt = 1; ; attempt++) {
      try {
        const answer = await send(Math.max(1, endMonoMs - clock.monoMs()))
        this.#installer.hasSeenTables = true
        return answer
      } catch (error) {
        switch (nextStep(this.#driver.classify(error), repair)) {
          case 'retry':
            if (!(await this.#pauseBefore(endMonoMs, attempt))) throw error
            break
          case 'repair':
            repair = 'done'
            endMonoMs = await this.#awaitRepair(this.#repair(), call, endMonoMs, error)
            break
          case 'report missing':
            throw missingTablesError(this.#schema, error)
          case 'fail':
            throw error
        }
      }
    }
  }

  /**
   * Like `attempt`, for a call that only reads. If the tables were never installed, returns undefined instead of
   * creating them.
   */
  readIfInstalled<T>(call: SqlCall, send: (timeoutMs: number) => Promise<T>): Promise<T | undefined> {
    const sendOrSkip = (timeoutMs: number): Promise<T> =>
      send(timeoutMs).catch(async (error: unknown) => {
        const mayBeNew = this.#options.migrate && !this.#installer.hasSeenTables
        if (!mayBeNew || this.#driver.classify(error) !== 'missing') throw error
        const { wasInstalled } = await this.#schema.inspect(this.catalogExecutor(timeoutMs))
        throw wasInstalled ? error : NOT_INSTALLED
      })
    return this.withRetryAndRepair(call, sendOrSkip).catch((error) =>
      error === NOT_INSTALLED ? undefined : Promise.reject(error),
    )
  }

  /** Creates missing objects and updates outdated ones, even if `migrate` is false. Concurrent calls share one run. */
  install(): Promise<void> {
    return this.#startOrJoin('install').catch(rethrowWithPrivilegeAdvice(this.#schema, this.#driver.classify))
  }

  /**
   * Installs the tables after a statement has found them missing. Throws if `migrate` is false. If the engine can
   * create tables inside a transaction, the caller may pass the application's transaction as `tx`.
   */
  async repair(tx?: Executor): Promise<void> {
    if (!this.#options.migrate) throw missingTablesError(this.#schema)
    if (tx === undefined) return this.#repair()
    await this.#installer.repairInTransaction(tx).catch(rethrowWithPrivilegeAdvice(this.#schema, this.#driver.classify))
  }

  /** Waits for a restore to end. Returns whether it may still be running. */
  async awaitRestore(isSuspected: boolean): Promise<boolean> {
    return (await this.#installer.awaitRestore(isSuspected)).isBusy
  }

  /** Waits before a retry. `attempt` counts from 1. */
  backOff(attempt: number): Promise<void> {
    const { clock, random = systemRandom } = this.#options
    return sleep(clock, backoffMs(attempt, RETRY_BACKOFF, random.unit()))
  }

  /** Returns an executor for checks of the tables. It neither installs nor retries. */
  protected catalogExecutor(timeoutMs: number | undefined, spareMs?: number): Executor {
    return createExecutor(this.#driver, { label: 'a check of the tables', timeoutMs, spareMs })
  }

  /** Pauses, and returns whether time is left for another attempt. */
  async #pauseBefore(endMonoMs: number, attempt: number): Promise<boolean> {
    await this.backOff(attempt)
    return this.#options.clock.monoMs() < endMonoMs
  }

  async #retryConflicts(install: () => Promise<void>): Promise<void> {
    const endMonoMs = this.#options.clock.monoMs() + INSTALL_TIMEOUT_MS
    for (let attempt = 1; ; attempt++) {
      try {
        return await install()
      } catch (error) {
        if (this.#driver.classify(error) !== 'conflict' || !(await this.#pauseBefore(endMonoMs, attempt))) throw error
      }
    }
  }

  #startOrJoin(task: 'install' | 'repair'): Promise<void> {
    this.#installing ??= this.#retryConflicts(() => this.#installer[task]()).finally(() => {
      this.#installing = undefined
      this.#repairEnded = undefined
    })
    return this.#installing
  }

  /** Repairs the tables, and makes new calls wait for that. */
  #repair(): Promise<void> {
    const repairing = this.#startOrJoin('repair')
    this.#repairEnded ??= repairing.catch(() => {})
    return repairing
  }

  /** Returns the call's new deadline. The first second of a wait for a restore does not count towards its timeout. */
  async #awaitRepair(repairing: Promise<void>, call: SqlCall, endMonoMs: number, cause?: unknown): Promise<number> {
    const waitsBefore = this.#installer.restoreWaitCount
    await repairing
    const extendedMonoMs = endMonoMs + (this.#installer.restoreWaitCount > waitsBefore ? RESTORE_POLL_MS : 0)
    if (this.#options.clock.monoMs() >= extendedMonoMs) throw installedTooLate(call, cause)
    return extendedMonoMs
  }
}

/** Ends the attempts of `read`. It never reaches a caller. */
const NOT_INSTALLED = new Error('the tables were never installed')

/** The error is transient: the tables exist, so the next call succeeds. */
const installedTooLate = ({ label }: SqlCall, cause: unknown): StoreError =>
  new StoreError(`${label} timed out while its tables were being created: try again`, { outcome: 'none', cause })
