// Chooses the version of the functions or procedures that an SQL store calls. Version 2 adds `limit`, and both versions
// work side by side on the same tables. A database of version 1 is used as it is until a request has a `limit` above 1.
// So an update of the library needs neither a migration nor new rights.
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { spareMsOf, statementMsOf } from '../call-options.js'
import { Database, type DatabaseOptions } from './database.js'
import type { Call, Driver, Executor, Result, Statement } from './driver.js'
import type { Schema } from './schema.js'

/** The version that this library creates. It is part of the names of functions and procedures. */
export const VERSION = 2

export interface VersionedSchema extends Schema {
  /** A query for the version in the meta table. */
  readonly versionSql: string
  /** Whether the error may mean that a routine of the version in use does not exist. */
  mayBeMissing(error: unknown): boolean
}

/** A statement that depends on the version, since the names of the routines do. */
export type Versioned = (version: number) => Statement

/** Returns the version in the meta table, or undefined if that table is missing or empty. */
export async function readVersion(
  { query }: Executor,
  versionSql: string,
  classify: Driver['classify'],
): Promise<number | undefined> {
  try {
    const [row] = (await query(versionSql)).rows
    return row && Number(row[0])
  } catch (error) {
    if (classify(error) === 'missing') return undefined
    throw error
  }
}

export class VersionedDatabase<Answer extends Result = Result> extends Database<Answer> {
  readonly #driver: Driver<Answer>
  readonly #schema: VersionedSchema
  readonly #options: DatabaseOptions
  #inUse = VERSION
  /** Rules out a return to version 1, which would ignore the limit of a request. */
  #isPinned = false

  constructor(driver: Driver<Answer>, schema: VersionedSchema, options: DatabaseOptions) {
    super(driver, { ...schema, create: () => schema.create().then(() => this.#pin()) }, options)
    this.#driver = driver
    this.#schema = schema
    this.#options = options
  }

  /** Like `run`, in the version in use. */
  runVersioned(statement: Versioned, call: Call): Promise<Answer> {
    return this.attempt(call, (timeoutMs) => this.#send(statement, { ...call, timeoutMs }))
  }

  /** Runs a statement that only reads. Before the first installation it returns undefined, and creates nothing. */
  readVersioned(statement: Versioned, call: Call): Promise<Answer | undefined> {
    return this.read(call, (timeoutMs) => this.#send(statement, { ...call, timeoutMs }))
  }

  /**
   * Notices an upgrade by another process. Version 1 cannot see the holders of a key with a `limit`, so call this
   * before any operation that must see them.
   */
  async refreshVersion(call?: CallOptions): Promise<void> {
    if (this.#inUse !== VERSION) await this.#differsFrom(this.#inUse, call?.timeoutMs)
  }

  /** Sends a request that has a limit, after upgrading the database if necessary. */
  async withLimit<T>(call: CallOptions | undefined, send: (call: CallOptions | undefined) => Promise<T>): Promise<T> {
    if (this.#isPinned) return send(call)
    const { clock, migrate } = this.#options
    const startMonoMs = clock.monoMs()
    if ((await this.storedVersion(statementMsOf(call), spareMsOf(call))) === 1) {
      const advice = `limit needs version ${VERSION} of the tables: run the SQL of ${this.#schema.api} as their owner`
      if (!migrate) throw new StoreError(advice, { outcome: 'none', permanent: true })
      await this.install().catch((cause: StoreError) => {
        throw new StoreError(`${advice} (${cause.message})`, { outcome: 'none', permanent: cause.permanent, cause })
      })
    }
    this.#pin()
    const spentMs = clock.monoMs() - startMonoMs
    // If the time spent above fits into `lateMs`, the extra time that the client waits for a late answer, the request
    // keeps its whole timeout.
    if (call?.timeoutMs === undefined || spentMs < (call.lateMs ?? 0)) return send(call)
    return send({ ...call, timeoutMs: call.timeoutMs - spentMs })
  }

  /**
   * Sends a renewal or release. Version 1 answers `taken` for a lease with a `limit`. So after that answer, the call is
   * repeated with version 2 if the database has been upgraded.
   */
  orUpgraded<T extends object>(call: CallOptions | undefined, send: () => Promise<T>): Promise<T> {
    if (this.#inUse === VERSION) return send()
    return send().then(async (outcome) => {
      const isTaken = 'reason' in outcome && outcome.reason === 'taken'
      return isTaken && (await this.#differsFrom(1, call?.timeoutMs)) ? send() : outcome
    })
  }

  /**
   * Calls a routine of the version in use. If the routine may be missing, the database's version is read. If that
   * changes the version in use, the call is repeated.
   */
  protected withVersion<T>(timeoutMs: number | undefined, send: (version: number) => Promise<T>): Promise<T> {
    const version = this.#inUse
    return send(version).catch(async (error: unknown) => {
      if (this.#schema.mayBeMissing(error) && (await this.#differsFrom(version, timeoutMs))) return send(this.#inUse)
      throw error
    })
  }

  protected storedVersion(timeoutMs: number | undefined, spareMs?: number): Promise<number | undefined> {
    return readVersion(this.catalog(timeoutMs, spareMs), this.#schema.versionSql, this.#driver.classify)
  }

  #send(statement: Versioned, call: Call): Promise<Answer> {
    return this.withVersion(call.timeoutMs, (version) => this.#driver.run(statement(version), call))
  }

  /** Uses the current version from now on. */
  #pin(): void {
    this.#isPinned = true
    this.#inUse = VERSION
  }

  /** Reads the version of the database. Returns true if further calls will use a version other than `sent`. */
  async #differsFrom(sent: number, timeoutMs?: number): Promise<boolean> {
    const stored = await this.storedVersion(timeoutMs)
    this.#inUse = stored === 1 && !this.#isPinned ? 1 : VERSION
    return this.#inUse !== sent
  }
}
