// Runs statements, and handles the errors that the store can repair itself. It creates missing tables, repeats
// transactions that the server rolled back because of others, replaces connections to a standby after a failover, and
// wraps statements in a transaction when the session's defaults are not READ COMMITTED and READ WRITE.
import { type Clock, systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { SchemaVersion } from '../../shared/sql/schema-version.js'
import { closeTables, schemaText } from '../leases/schema.js'
import type { Cells, Driver, Statement } from './client.js'
import { isReadOnly, serverBehind } from './failover.js'
import { codeOf, FOREIGN_TABLE } from './failure.js'
import type { Names } from './names.js'
import { asNewCall, isNewCall, ON_PRIMARY } from './proxies.js'

const TIMEOUT_MS = 10_000
const SCHEMA_TIMEOUT_MS = 60_000
const CLOSE_TIMEOUT_MS = 2_000

const RETRIES_MAX = 5

const NO_TABLE = new Set(['42P01', '3F000'])
const MISSING = new Set(['42883', ...NO_TABLE])
/** A proxy has sent the statement over another connection than the one that had parsed it. */
const NOT_PREPARED = new Set(['26000', '42P05'])
/** What the schema's SQL fails with when a foreign table has the name of one of the store's tables. */
const OTHER_COLUMNS = new Set(['42P01', '42703'])
/** Serialization failure and deadlock. */
const CONFLICT = new Set(['40001', '40P01'])

export interface ServerOptions {
  readonly driver: Driver
  readonly names: Names
  /** Whether missing tables and functions are created. */
  readonly migrate: boolean
  /** Whether frequent statements are prepared. Turned off when a proxy does not support it. */
  readonly prepare: boolean
  /** The SQL that creates tables and functions. Default: that of the store of leases. */
  readonly schema?: string
  /** The SQL that closes the tables to the roles of an HTTP API. Default: that of the store of leases. */
  readonly close?: string
  readonly clock?: Clock
}

/** A statement that calls a function of the store of leases, whose name depends on the version. */
type Versioned = (version: number) => Statement

export class Server {
  readonly schemaVersion: SchemaVersion
  readonly driver: Driver
  readonly names: Names
  readonly #migrate: boolean
  readonly #schema: string
  readonly #closeTables: string
  readonly #clock: Clock
  #hasClosedTables: boolean
  /** Whether each statement gets a transaction with the right isolation, because the session's defaults are others. */
  #isolates = false
  #prepares: boolean
  #migrating: Promise<void> | undefined

  constructor(options: ServerOptions) {
    const { driver, names, migrate, prepare, clock = systemClock } = options
    this.driver = driver
    this.names = names
    this.#migrate = migrate
    this.#schema = options.schema ?? schemaText(names)
    this.#closeTables = options.close ?? closeTables(names)
    this.#hasClosedTables = !migrate
    this.#prepares = prepare
    this.#clock = clock
    const read = (timeoutMs?: number) => this.#storedVersion(timeoutMs)
    this.schemaVersion = new SchemaVersion({
      storeName: 'postgres',
      clock,
      migrate,
      read,
      upgrade: () => this.install(),
    })
  }

  async #storedVersion(timeoutMs?: number): Promise<number | undefined> {
    const text = `${ON_PRIMARY} select version::text from ${this.names.meta} where ${isNewCall(1)}`
    try {
      const [row] = await this.run('a check of the tables', { text, values: [] }, timeoutMs, false, false)
      return Number(row?.[0])
    } catch (error) {
      if (NO_TABLE.has(codeOf(error) ?? '')) return undefined
      throw error
    }
  }

  /** Calls one of the store's functions. Returns its row, whose first column is `plain`. */
  async call(
    label: string,
    name: string,
    values: Statement['values'],
    timeoutMs: number = TIMEOUT_MS,
  ): Promise<Cells | undefined> {
    const parameters = values.map((_, i) => `$${i + 1}`).join(', ')
    const statement: Versioned = (version) => ({
      text: `${ON_PRIMARY} select * from ${this.names.fn(name, version)}(${parameters}) where ${isNewCall(values.length + 1)}`,
      values,
    })
    const [row] = await this.run(label, statement, timeoutMs, true)
    if (row?.[0] !== null || this.#isolates) return row
    this.#isolates = true // null: the session is not READ COMMITTED, and the function has changed nothing
    return this.call(label, name, values, timeoutMs)
  }

  /** Runs one statement that only reads. It creates no tables: without them the result is empty. */
  async read(label: string, statement: Statement | Versioned, timeoutMs?: number): Promise<readonly Cells[]> {
    try {
      return await this.run(label, statement, timeoutMs, false, false)
    } catch (error) {
      const code = codeOf(error) ?? ''
      if (!this.#migrate || !MISSING.has(code)) throw error
      return NO_TABLE.has(code) ? [] : this.run(label, statement, timeoutMs)
    }
  }

  /** Runs one statement, whose text has to end with `isNewCall`. `frequent`: worth a prepared statement. */
  async run(
    label: string,
    statement: Statement | Versioned,
    timeoutMs = TIMEOUT_MS,
    frequent = false,
    migrate = this.#migrate,
  ): Promise<readonly Cells[]> {
    const untilMonoMs = this.#clock.monoMs() + timeoutMs
    let hasMigrated = !migrate
    for (let attempt = 1; ; attempt++) {
      const leftMs = Math.max(1, untilMonoMs - this.#clock.monoMs())
      const sent = { isolated: this.#isolates, prepared: frequent && this.#prepares }
      const version = this.schemaVersion.inUse
      const isVersioned = typeof statement === 'function'
      try {
        const call = asNewCall(isVersioned ? statement(version) : statement)
        return await this.driver.run(call, { label, timeoutMs: leftMs, ...sent })
      } catch (error) {
        if (!(error instanceof StoreError) || error.outcome !== 'none') throw error
        const code = codeOf(error) ?? ''
        if (isVersioned && MISSING.has(code) && (await this.schemaVersion.differsFrom(version, leftMs))) continue
        if (MISSING.has(code) && !hasMigrated) {
          hasMigrated = true
          await this.install()
          if (this.#clock.monoMs() >= untilMonoMs) throw tooLate(label, error)
        } else if (this.#clock.monoMs() >= untilMonoMs) throw error
        else if (isReadOnly(code, sent.isolated)) {
          const call = { sinceMonoMs: untilMonoMs - timeoutMs, untilMonoMs }
          const server = await serverBehind(this.driver, this.#clock, call)
          const mayWrite = server === 'primary' || (server === 'read-only' && !sent.isolated)
          if (!mayWrite || attempt > RETRIES_MAX + this.driver.connections) throw error
          if (server === 'read-only') this.#isolates = true
        } else if (attempt > RETRIES_MAX || !this.#mayRetry(code, sent.prepared)) throw error
      }
    }
  }

  #mayRetry(code: string, wasPrepared: boolean): boolean {
    if (!NOT_PREPARED.has(code) || !wasPrepared) return CONFLICT.has(code)
    this.#prepares = false
    return true
  }

  /**
   * Closes tables of an earlier version to the roles of an HTTP API, in the background and once per process. Called
   * after a successful write, since the tables exist by then.
   */
  closeTablesOnce(): void {
    if (this.#hasClosedTables) return
    this.#hasClosedTables = true
    this.driver
      .script(this.#closeTables, { label: 'the closing of the tables', timeoutMs: CLOSE_TIMEOUT_MS })
      .catch(() => {}) // the next process tries again
  }

  /** Creates missing tables and functions. Concurrent calls share one attempt. */
  install(): Promise<void> {
    this.#migrating ??= this.#createAll()
      .then(() => this.schemaVersion.pin())
      .finally(() => {
        this.#migrating = undefined
      })
    return this.#migrating
  }

  async #createAll(): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.driver.script(this.#schema, {
          label: 'the creation of the tables',
          timeoutMs: SCHEMA_TIMEOUT_MS,
        })
      } catch (error) {
        const code = codeOf(error) ?? ''
        if (OTHER_COLUMNS.has(code))
          throw new StoreError(FOREIGN_TABLE, { outcome: 'none', permanent: true, cause: error })
        if (!CONFLICT.has(code) || attempt > RETRIES_MAX) throw error
      }
    }
  }
}

/** Not a permanent error: the tables exist by now, and the next call succeeds. */
const tooLate = (label: string, cause: StoreError) =>
  new StoreError(`${label} was not done in time: its tables and functions had to be created first`, {
    outcome: 'none',
    cause,
  })
