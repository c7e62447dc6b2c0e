// Chooses which version of its routines (functions or procedures) an SQL store calls. Version 2 adds the option
// `limit`, which lets a key have several holders. Both versions work side by side on the same tables. The store
// upgrades a database of version 1 only when a request has a `limit` above 1. So users can update the library without a
// migration and without new rights.
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { extraConnectMs, statementTimeoutMs } from '../call-options.js'
import { ManagedDatabase, type ManagedDatabaseOptions } from './database.js'
import type { Executor, QueryResult, SqlCall, SqlDriver, Statement } from './driver.js'
import type { FeatureSchema, SchemaUpdateResult } from './schema.js'

/** The version that this library creates. It is part of the names of functions and procedures. */
export const SCHEMA_VERSION = 2

export interface VersionedSchema extends FeatureSchema {
  /** A query for the version in the meta table. */
  readonly versionSql: string
  /** Whether the error may mean that a routine of the version in use does not exist. */
  mayBeMissingRoutine(error: unknown): boolean
}

/** A statement that depends on the version, since the names of the routines do. */
export type VersionedStatement = (version: number) => Statement

/** Returns the version in the meta table, or undefined if that table is missing or empty. */
export async function readSchemaVersion(
  { query }: Executor,
  versionSql: string,
  classify: SqlDriver['classify'],
): Promise<number | undefined> {
  try {
    const [row] = (await query(versionSql)).rows
    return row && Number(row[0])
  } catch (error) {
    if (classify(error) === 'missing') return undefined
    throw error
  }
}

export class VersionedDatabase<Answer extends QueryResult = QueryResult> extends ManagedDatabase<Answer> {
  readonly #driver: SqlDriver<Answer>
  readonly #schema: VersionedSchema
  readonly #options: ManagedDatabaseOptions
  #inUse = SCHEMA_VERSION
  /** Once true, the store never falls back to version 1. Version 1 would ignore the `limit` of a request. */
  #isPinned = false

  constructor(driver: SqlDriver<Answer>, schema: VersionedSchema, options: ManagedDatabaseOptions) {
    super(
      driver,
      {
        ...schema,
        create: () => schema.create().then(() => this.#pin()),
        update: (executor) => this.#update(executor),
      },
      options,
    )
    this.#driver = driver
    this.#schema = schema
    this.#options = options
  }

  /** Like `run`, but builds the statement for the version that this store uses. */
  runVersioned(statement: VersionedStatement, call: SqlCall): Promise<Answer> {
    return this.withRetryAndRepair(call, (timeoutMs) => this.#send(statement, { ...call, timeoutMs }))
  }

  /** Runs a statement that only reads. Before the first installation it returns undefined, and creates nothing. */
  readVersioned(statement: VersionedStatement, call: SqlCall): Promise<Answer | undefined> {
    return this.readIfInstalled(call, (timeoutMs) => this.#send(statement, { ...call, timeoutMs }))
  }

  /**
   * Switches to version 2 if another process has upgraded the database. The routines of version 1 cannot see the
   * holders of a key that is held with a `limit`. Call this method before any operation that needs those holders.
   */
  async refreshVersion(call?: CallOptions): Promise<void> {
    if (this.#inUse !== SCHEMA_VERSION) await this.#differsFrom(this.#inUse, call?.timeoutMs)
  }

  /** Sends a request that has a limit, after upgrading the database if necessary. */
  async withLimitSupport<T>(
    call: CallOptions | undefined,
    send: (call: CallOptions | undefined) => Promise<T>,
  ): Promise<T> {
    if (this.#isPinned) return send(call)
    const { clock, migrate } = this.#options
    const startMonoMs = clock.monoMs()
    if ((await this.readStoredVersion(statementTimeoutMs(call), extraConnectMs(call))) === 1) {
      const advice = `limit needs version ${SCHEMA_VERSION} of the tables: run the SQL of ${this.#schema.api} as their owner`
      if (!migrate) throw new StoreError(advice, { outcome: 'none', permanent: true })
      await this.install().catch((cause: StoreError) => {
        throw new StoreError(`${advice} (${cause.message})`, { outcome: 'none', permanent: cause.permanent, cause })
      })
    }
    this.#pin()
    const spentMs = clock.monoMs() - startMonoMs
    // The version check and any upgrade have used `spentMs` of the call's time. The client still accepts an answer up
    // to `lateMs` after the timeout. So `spentMs` is subtracted from the timeout only if it has reached `lateMs`.
    if (call?.timeoutMs === undefined || spentMs < (call.lateMs ?? 0)) return send(call)
    return send({ ...call, timeoutMs: call.timeoutMs - spentMs })
  }

  /**
   * Sends a renewal or release. This store may still use version 1 after another process has upgraded the database. For
   * a lease that was granted with a `limit`, version 1 wrongly answers `taken`. So after that answer, this method reads
   * the database's version. If the database has been upgraded, the call is repeated with version 2.
   */
  retryIfUpgraded<T extends object>(call: CallOptions | undefined, send: () => Promise<T>): Promise<T> {
    if (this.#inUse === SCHEMA_VERSION) return send()
    return send().then(async (outcome) => {
      const isTaken = 'reason' in outcome && outcome.reason === 'taken'
      return isTaken && (await this.#differsFrom(1, call?.timeoutMs)) ? send() : outcome
    })
  }

  /**
   * Calls a routine of the version in use. If the call fails with an error that suggests a missing routine, the
   * database may have the other version. This method then reads the database's version. If the store has to switch
   * versions, the call is repeated.
   */
  protected withVersionFallback<T>(timeoutMs: number | undefined, send: (version: number) => Promise<T>): Promise<T> {
    const version = this.#inUse
    return send(version).catch(async (error: unknown) => {
      if (this.#schema.mayBeMissingRoutine(error) && (await this.#differsFrom(version, timeoutMs)))
        return send(this.#inUse)
      throw error
    })
  }

  protected readStoredVersion(timeoutMs: number | undefined, spareMs?: number): Promise<number | undefined> {
    return readSchemaVersion(this.catalogExecutor(timeoutMs, spareMs), this.#schema.versionSql, this.#driver.classify)
  }

  #send(statement: VersionedStatement, call: SqlCall): Promise<Answer> {
    return this.withVersionFallback(call.timeoutMs, (version) => this.#driver.run(statement(version), call))
  }

  async #update(executor: Executor): Promise<SchemaUpdateResult> {
    const stored = await readSchemaVersion(executor, this.#schema.versionSql, this.#driver.classify)
    if (stored === 1 || (await this.#schema.update?.(executor)) !== 'usable') return 'incomplete'
    this.#pin()
    return 'usable'
  }

  /** Uses the current version from now on. */
  #pin(): void {
    this.#isPinned = true
    this.#inUse = SCHEMA_VERSION
  }

  /** Reads the version of the database. Returns true if further calls will use a version other than `sent`. */
  async #differsFrom(sent: number, timeoutMs?: number): Promise<boolean> {
    const stored = await this.readStoredVersion(timeoutMs)
    this.#inUse = stored === 1 && !this.#isPinned ? 1 : SCHEMA_VERSION
    return this.#inUse !== sent
  }
}
