// Runs the statements of one feature, such as leases, on its tables. It creates the tables at the first use, repairs
// them after a drop, and repeats statements that the server rolled back because of other transactions.
import { backoffMs } from '../../../core/backoff.js'
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { type Random, systemRandom } from '../../../core/random.js'
import { singleFlight } from '../../../core/single-flight.js'
import { sleep } from '../../../core/sleep.js'
import {
  type Call,
  DEFAULT_TIMEOUT_MS,
  type Driver,
  type Executor,
  executorFor,
  INSTALL_TIMEOUT_MS,
  type Result,
  type Statement,
} from './driver.js'
import { awaitRestore, RESTORE_POLL_MS } from './restore.js'
import {
  type Condition,
  missingTablesError,
  NO_PRIMARY_KEY,
  reportRepair,
  restoringError,
  type Schema,
} from './schema.js'

const RETRY_BACKOFF = { minMs: 2, maxMs: 50 }

export interface DatabaseOptions {
  /** Whether a call may create and repair the tables. */
  readonly migrate: boolean
  readonly clock: Clock
  readonly random?: Random | undefined
}

export class Database<Answer extends Result = Result> {
  readonly #driver: Driver<Answer>
  readonly #schema: Schema
  readonly #options: DatabaseOptions
  /**
   * Whether this process has seen the tables exist. If all tables are dropped later, the database looks like a new one.
   * Only this flag then shows that data was lost.
   */
  #hasSeenTables = false
  /** The installation that a failed statement has started. It never rejects. */
  #repairing: Promise<void> | undefined
  /** How often an installation has waited for a restore. */
  #waits = 0

  constructor(driver: Driver<Answer>, schema: Schema, options: DatabaseOptions) {
    this.#driver = driver
    this.#schema = schema
    this.#options = options
  }

  /** For a caller that has used the tables without `attempt`. */
  noteTablesSeen(): void {
    this.#hasSeenTables = true
  }

  /** Runs one statement and commits it. */
  run(statement: Statement, call: Call): Promise<Answer> {
    return this.attempt(call, (timeoutMs) => this.#driver.run(statement, { ...call, timeoutMs }))
  }

  /** Returns an executor that runs each statement with `run`. */
  executor(call: Call): Executor<Answer> {
    return executorFor(this, call)
  }

  /** Returns an executor for the application's open transaction. */
  join(tx: unknown): Promise<Executor<Answer>> {
    return this.#driver.join(tx)
  }

  /**
   * Calls `send`, and calls it again after a conflict or after creating missing tables. `send` gets the time that is
   * left. It may run a whole transaction, provided that a failure rolls it back.
   */
  async attempt<T>(call: Call, send: (timeoutMs: number) => Promise<T>): Promise<T> {
    const { clock, migrate } = this.#options
    let endMonoMs = clock.monoMs() + (call.timeoutMs ?? DEFAULT_TIMEOUT_MS)
    let hasInstalled = false
    // A restore of MySQL creates each table empty, and stops if a new row collides with a row that it then loads.
    if (this.#repairing !== undefined) endMonoMs = await this.#awaitInstall(this.#repairing, call, endMonoMs)
    for (let attempt = 1; ; attempt++) {
      try {
        const answer = await send(Math.max(1, endMonoMs - clock.monoMs()))
        this.#hasSeenTables = true
        return answer
      } catch (error) {
        const kind = this.#driver.classify(error)
        if (kind === 'missing' && !migrate) throw missingTablesError(this.#schema, error)
        if (kind === 'missing' && !hasInstalled) {
          hasInstalled = true
          endMonoMs = await this.#awaitInstall(this.#installMissing(), call, endMonoMs, error)
        } else if (kind !== 'conflict' || !(await this.#pauseBefore(endMonoMs, attempt))) throw error
      }
    }
  }

  /**
   * Like `attempt`, for a call that only reads. If the tables were never installed, returns undefined instead of
   * creating them.
   */
  read<T>(call: Call, send: (timeoutMs: number) => Promise<T>): Promise<T | undefined> {
    const sendOrSkip = (timeoutMs: number): Promise<T> =>
      send(timeoutMs).catch(async (error: unknown) => {
        if (!this.#options.migrate || this.#hasSeenTables || this.#driver.classify(error) !== 'missing') throw error
        const { wasInstalled } = await this.#schema.inspect(this.catalog(timeoutMs))
        throw wasInstalled ? error : NOT_INSTALLED
      })
    return this.attempt(call, sendOrSkip).catch((error) =>
      error === NOT_INSTALLED ? undefined : Promise.reject(error),
    )
  }

  /** Creates, repairs and migrates the tables, even if `migrate` is false. Concurrent calls share one run. */
  readonly install: () => Promise<void> = singleFlight(async () => {
    const endMonoMs = this.#options.clock.monoMs() + INSTALL_TIMEOUT_MS
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#install()
      } catch (error) {
        if (this.#driver.classify(error) !== 'conflict' || !(await this.#pauseBefore(endMonoMs, attempt))) throw error
      }
    }
  })

  /**
   * Installs the tables after a statement has found them missing. Throws if `migrate` is false. If the engine can
   * create tables inside a transaction, the caller may pass the application's transaction as `tx`.
   */
  async repair(tx?: Executor): Promise<void> {
    if (!this.#options.migrate) throw missingTablesError(this.#schema)
    await (tx === undefined ? this.#installMissing() : this.#install(tx))
  }

  /** Waits for a restore to end. Returns whether it may still be running. */
  async awaitRestore(isSuspected: boolean): Promise<boolean> {
    return (await this.#awaitRestore(isSuspected)).isBusy
  }

  /** Waits before a retry. `attempt` counts from 1. */
  pause(attempt: number): Promise<void> {
    const { clock, random = systemRandom } = this.#options
    return sleep(clock, backoffMs(attempt, RETRY_BACKOFF, random.unit()))
  }

  /** Returns an executor for checks of the tables. It neither installs nor retries. */
  protected catalog(timeoutMs: number | undefined, spareMs?: number): Executor {
    return executorFor(this.#driver, { label: 'a check of the tables', timeoutMs, spareMs })
  }

  /** Pauses, and returns whether time is left for another attempt. */
  async #pauseBefore(endMonoMs: number, attempt: number): Promise<boolean> {
    await this.pause(attempt)
    return this.#options.clock.monoMs() < endMonoMs
  }

  #installMissing(): Promise<void> {
    const installing = this.install()
    const clear = (): void => {
      this.#repairing = undefined
    }
    this.#repairing ??= installing.then(clear, clear)
    return installing
  }

  /** Returns the call's new deadline. The first second of a wait for a restore does not count towards its timeout. */
  async #awaitInstall(installing: Promise<void>, call: Call, endMonoMs: number, cause?: unknown): Promise<number> {
    const waits = this.#waits
    await installing
    const extendedMonoMs = endMonoMs + (this.#waits === waits ? 0 : RESTORE_POLL_MS)
    if (this.#options.clock.monoMs() >= extendedMonoMs) throw installedTooLate(call, cause)
    return extendedMonoMs
  }

  #awaitRestore(isSuspected: boolean): ReturnType<typeof awaitRestore> {
    const read = () => this.#driver.activity(this.catalog(INSTALL_TIMEOUT_MS), this.#schema.database)
    return awaitRestore(this.#options.clock, read, isSuspected)
  }

  /** Returns the condition of the tables once it is safe to create them. Throws while a restore is loading them. */
  async #inspect(tx: Executor | undefined, hadSeenTables: boolean): Promise<Condition> {
    const inspect = async (): Promise<Condition> => {
      const condition = await this.#schema.inspect(tx ?? this.catalog(INSTALL_TIMEOUT_MS))
      if (condition.keyless?.length) throw restoringError(this.#schema, NO_PRIMARY_KEY)
      return condition
    }
    const first = await inspect()
    if (first.missing.length === 0 && this.#repairing === undefined) return first
    const isLoss = first.wasInstalled || hadSeenTables
    if (tx !== undefined) {
      // A wait would keep the application's locks, which the restore may need.
      if (isLoss && (await this.#driver.activity(tx)).isRestoring) throw restoringError(this.#schema)
      return first
    }
    if (!(await this.#awaitRestore(isLoss && first.isEmptied !== true)).hasWaited) return first
    this.#waits++
    const second = await inspect()
    return { ...second, wasInstalled: first.wasInstalled }
  }

  async #install(tx?: Executor): Promise<void> {
    const hadSeenTables = this.#hasSeenTables
    const { missing, wasInstalled } = await this.#inspect(tx, hadSeenTables)
    await this.#schema.create(tx)
    // Tables that were created in the application's transaction disappear if the application rolls back. That is no
    // loss of data, so such tables do not count as seen.
    if (tx === undefined) this.#hasSeenTables = true
    reportRepair(this.#options.clock, this.#schema, { missing, wasInstalled: wasInstalled || hadSeenTables })
  }
}

/** Ends the attempts of `read`. It never reaches a caller. */
const NOT_INSTALLED = new Error('the tables were never installed')

/** The error is transient: the tables exist, so the next call succeeds. */
const installedTooLate = ({ label }: Call, cause: unknown): StoreError =>
  new StoreError(`${label} timed out while its tables were being created: try again`, { outcome: 'none', cause })
