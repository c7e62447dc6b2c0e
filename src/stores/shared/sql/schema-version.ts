// Lets users update the library without a database migration or new privileges. An SQL store calls stored routines,
// which exist in two versions that work side by side on the same tables. Version 2 adds the `limit` option, which lets
// a key have several holders. `VersionedDatabase` chooses which version to call:
//
// 1. It assumes version 2. If a routine is missing and the database has version 1, it falls back to that.
// 2. It returns to version 2 when it notices that another process has upgraded the database.
// 3. When a request has a `limit` above 1, it upgrades the database if `migrate` allows that, and pins version 2.
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { extraConnectMs, statementTimeoutMs } from '../call-options.js'
import { ManagedDatabase, type ManagedDatabaseOptions } from './database.js'
import type { Executor, QueryResult, SqlCall, SqlDriver, Statement } from './driver.js'
import type { FeatureSchema, SchemaUpdateResult } from './schema.js'

/** The version that this library creates. It is part of the names of functions and procedures. */
export const SCHEMA_VERSION = 2
const LEGACY_VERSION = 1

export interface VersionedSchema extends FeatureSchema {
  readonly versionSql: string
  mayBeMissingRoutine(error: unknown): boolean
}

/** A statement that depends on the version, since the names of the routines do. */
export type VersionedStatement = (version: number) => Statement

export async function readSchemaVersion(
  { query }: Executor,
  versionSql: string,
  classify: SqlDriver['classify'],
): Promise<number | undefined> {
  try {
    const [row] = (await query(versionSql)).rows
    if (row === undefined) return undefined
    const [version] = row
    return Number(version)
  } catch (error) {
    if (classify(error) === 'missing') return undefined
    throw error
  }
}

export class VersionedDatabase<Answer extends QueryResult = QueryResult> extends ManagedDatabase<Answer> {
  readonly #driver: SqlDriver<Answer>
  readonly #schema: VersionedSchema
  readonly #options: ManagedDatabaseOptions
  #activeVersion = SCHEMA_VERSION
  /** Once true, the store never falls back to version 1. Version 1 would ignore the `limit` of a request. */
  #isPinned = false

  constructor(driver: SqlDriver<Answer>, schema: VersionedSchema, options: ManagedDatabaseOptions) {
    super(
      driver,
      {
        ...schema,
        create: () => schema.create().then(() => this.#pinLatestVersion()),
        update: (executor) => this.#updateAndPin(executor),
      },
      options,
    )
    this.#driver = driver
    this.#schema = schema
    this.#options = options
  }

  runVersioned(statement: VersionedStatement, call: SqlCall): Promise<Answer> {
    return this.withRetryAndRepair(call, (timeoutMs) => this.#runWithFallback(statement, { ...call, timeoutMs }))
  }

  /** Runs a statement that only reads. Before the first installation it returns undefined, and creates nothing. */
  readVersioned(statement: VersionedStatement, call: SqlCall): Promise<Answer | undefined> {
    return this.readIfInstalled(call, (timeoutMs) => this.#runWithFallback(statement, { ...call, timeoutMs }))
  }

  /**
   * Switches to version 2 if another process has upgraded the database. The routines of version 1 cannot see the
   * holders of a key that is held with a `limit`. Call this method before any operation that needs those holders.
   */
  async refreshVersion(call?: CallOptions): Promise<void> {
    if (this.#activeVersion !== SCHEMA_VERSION) await this.#resyncVersion(this.#activeVersion, call?.timeoutMs)
  }

  async withLimitSupport<T>(
    call: CallOptions | undefined,
    send: (call: CallOptions | undefined) => Promise<T>,
  ): Promise<T> {
    if (this.#isPinned) return send(call)

    const { clock, migrate } = this.#options
    const startMonoMs = clock.monoMs()
    const storedVersion = await this.readStoredVersion(statementTimeoutMs(call), extraConnectMs(call))
    if (storedVersion === LEGACY_VERSION) {
      const advice = `limit needs version ${SCHEMA_VERSION} of the tables: run the SQL of ${this.#schema.api} as their owner`
      if (!migrate) throw new StoreError(advice, { outcome: 'none', permanent: true })
      await this.install().catch((cause: StoreError) => {
        throw new StoreError(`${advice} (${cause.message})`, { outcome: 'none', permanent: cause.permanent, cause })
      })
    }
    this.#pinLatestVersion()

    const elapsedMs = clock.monoMs() - startMonoMs
    // The client still accepts a reply up to `lateMs` after the timeout. So the time for the version check and any
    // upgrade is subtracted from the timeout only if it has used up that allowance.
    if (call?.timeoutMs === undefined || elapsedMs < (call.lateMs ?? 0)) return send(call)
    return send({ ...call, timeoutMs: call.timeoutMs - elapsedMs })
  }

  /**
   * Sends a renewal or release. This store may still use version 1 after another process has upgraded the database. For
   * a lease that was granted with a `limit`, version 1 wrongly answers `taken`. So after that answer, this method reads
   * the database's version. If the database has been upgraded, the call is repeated with version 2.
   */
  retryIfUpgraded<T extends object>(call: CallOptions | undefined, send: () => Promise<T>): Promise<T> {
    if (this.#activeVersion === SCHEMA_VERSION) return send()
    return send().then(async (outcome) => {
      const isTaken = 'reason' in outcome && outcome.reason === 'taken'
      if (!isTaken) return outcome
      const wasUpgraded = await this.#resyncVersion(LEGACY_VERSION, call?.timeoutMs)
      return wasUpgraded ? send() : outcome
    })
  }

  protected withVersionFallback<T>(timeoutMs: number | undefined, send: (version: number) => Promise<T>): Promise<T> {
    const version = this.#activeVersion
    return send(version).catch(async (error: unknown) => {
      if (!this.#schema.mayBeMissingRoutine(error)) throw error
      const hasVersionChanged = await this.#resyncVersion(version, timeoutMs)
      if (hasVersionChanged) return send(this.#activeVersion)
      throw error
    })
  }

  protected readStoredVersion(timeoutMs: number | undefined, spareMs?: number): Promise<number | undefined> {
    return readSchemaVersion(this.catalogExecutor(timeoutMs, spareMs), this.#schema.versionSql, this.#driver.classify)
  }

  #runWithFallback(statement: VersionedStatement, call: SqlCall): Promise<Answer> {
    return this.withVersionFallback(call.timeoutMs, (version) => this.#driver.run(statement(version), call))
  }

  async #updateAndPin(executor: Executor): Promise<SchemaUpdateResult> {
    const storedVersion = await readSchemaVersion(executor, this.#schema.versionSql, this.#driver.classify)
    if (storedVersion === LEGACY_VERSION) return 'incomplete'
    const updateResult = await this.#schema.update?.(executor)
    if (updateResult !== 'usable') return 'incomplete'

    this.#pinLatestVersion()
    return 'usable'
  }

  #pinLatestVersion(): void {
    this.#isPinned = true
    this.#activeVersion = SCHEMA_VERSION
  }

  /** Sets the active version from the database, and returns whether it now differs from `usedVersion`. */
  async #resyncVersion(usedVersion: number, timeoutMs?: number): Promise<boolean> {
    const storedVersion = await this.readStoredVersion(timeoutMs)
    const fallsBack = storedVersion === LEGACY_VERSION && !this.#isPinned
    this.#activeVersion = fallsBack ? LEGACY_VERSION : SCHEMA_VERSION
    return this.#activeVersion !== usedVersion
  }
}
