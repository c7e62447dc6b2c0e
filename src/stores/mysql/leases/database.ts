// Calls the lease store's stored procedures. Their names contain a schema version, and the database may still have an
// older one. The base class picks the version, retries, and creates missing tables and procedures.
import type { ManagedDatabaseOptions } from '../../shared/sql/database.js'
import type { Executor, SqlCall, SqlValue, Statement } from '../../shared/sql/driver.js'
import { VersionedDatabase } from '../../shared/sql/schema-version.js'
import type { MysqlResult, Row } from '../driver/client.js'
import { MissingRowError } from '../driver/failure.js'
import type { MysqlDriver } from '../driver/mysql2.js'
import type { StoreNames } from '../driver/names.js'
import { leasesSchema } from './schema.js'

export class LeaseDatabase extends VersionedDatabase<MysqlResult> {
  readonly names: StoreNames
  readonly #driver: MysqlDriver

  constructor(driver: MysqlDriver, names: StoreNames, options: ManagedDatabaseOptions) {
    super(driver, leasesSchema(driver, names), options)
    this.#driver = driver
    this.names = names
  }

  call(name: string, values: readonly SqlValue[], call: SqlCall): Promise<MysqlResult> {
    return this.runVersioned((version) => this.buildCallStatement(name, values, version), call)
  }

  /** Calls a procedure that only reads. Before the first installation it returns no rows, and creates nothing. */
  async select(name: string, values: readonly SqlValue[], call: SqlCall): Promise<readonly Row[]> {
    const result = await this.readVersioned((version) => this.buildCallStatement(name, values, version), call)
    return result?.resultSets[0] ?? []
  }

  withConnection<T>(
    call: SqlCall,
    use: (connection: Executor<MysqlResult>, version: number) => Promise<T>,
  ): Promise<T> {
    return this.withRetryAndRepair(call, (timeoutMs) =>
      this.withVersionFallback(timeoutMs, (version) =>
        this.#driver.withConnection({ ...call, timeoutMs }, (connection) => use(connection, version)),
      ),
    )
  }

  /**
   * Reinstalls the single row of the meta table if that row was deleted. Without that row, the procedures cannot insert
   * a new key, and report the key as locked.
   */
  ensureMetaRow(timeoutMs: number): Promise<void> {
    return this.withRetryAndRepair({ label: 'a check of the tables', timeoutMs }, async (remainingMs) => {
      if ((await this.readStoredVersion(remainingMs)) === undefined) throw new MissingRowError(this.names.meta)
    })
  }

  buildCallStatement(name: string, values: readonly SqlValue[], version: number): Statement {
    return { text: `CALL ${this.names.procedureName(name, version)}(${values.map(() => '?').join(', ')})`, values }
  }
}
