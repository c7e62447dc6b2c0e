// Calls the store's procedures, in the version that the database has. Missing tables and procedures are created.
import type { DatabaseOptions } from '../../shared/sql/database.js'
import type { Call, Executor, Statement, Value } from '../../shared/sql/driver.js'
import { VersionedDatabase } from '../../shared/sql/schema-version.js'
import type { Answer, Row } from '../driver/client.js'
import { MissingRowError } from '../driver/failure.js'
import type { MysqlDriver } from '../driver/mysql2.js'
import type { Names } from '../driver/names.js'
import { leasesSchema } from './schema.js'

export class Procedures extends VersionedDatabase<Answer> {
  readonly names: Names
  readonly #driver: MysqlDriver

  constructor(driver: MysqlDriver, names: Names, options: DatabaseOptions) {
    super(driver, leasesSchema(driver, names), options)
    this.#driver = driver
    this.names = names
  }

  /** Calls a procedure and returns its result sets. */
  call(name: string, values: readonly Value[], call: Call): Promise<Answer> {
    return this.runVersioned((version) => this.statement(name, values, version), call)
  }

  /** Calls a procedure that only reads. Before the first installation it returns no rows, and creates nothing. */
  async select(name: string, values: readonly Value[], call: Call): Promise<readonly Row[]> {
    const answer = await this.readVersioned((version) => this.statement(name, values, version), call)
    return answer?.sets[0] ?? []
  }

  /** Lends a connection to `use`, together with the version of the procedures. */
  withConnection<T>(call: Call, use: (connection: Executor<Answer>, version: number) => Promise<T>): Promise<T> {
    return this.attempt(call, (timeoutMs) =>
      this.withVersion(timeoutMs, (version) =>
        this.#driver.withConnection({ ...call, timeoutMs }, (connection) => use(connection, version)),
      ),
    )
  }

  /**
   * Reinstalls the single row of the meta table if that row was deleted. Without that row, the procedures cannot insert
   * a new key, and report the key as locked.
   */
  checkMeta(timeoutMs: number): Promise<void> {
    return this.attempt({ label: 'a check of the tables', timeoutMs }, async (leftMs) => {
      if ((await this.storedVersion(leftMs)) === undefined) throw new MissingRowError(this.names.meta)
    })
  }

  statement(name: string, values: readonly Value[], version: number): Statement {
    return { text: `CALL ${this.names.procedure(name, version)}(${values.map(() => '?').join(', ')})`, values }
  }
}
