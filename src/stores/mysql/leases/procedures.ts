// Calls the store's procedures, in the version that the database has. Missing tables and procedures are created.
import { Database, type DatabaseOptions } from '../../shared/sql/database.js'
import type { Call, Executor, Statement, Value } from '../../shared/sql/driver.js'
import { SchemaVersion } from '../../shared/sql/schema-version.js'
import type { Answer, Row } from '../driver/client.js'
import { classify, errnoOf, MissingRowError } from '../driver/failure.js'
import type { MysqlDriver } from '../driver/mysql2.js'
import type { Names } from '../driver/names.js'
import { creationSql, inspectLeases, storedVersion } from './schema.js'

/** A user with EXECUTE on single procedures gets this error also for a procedure that does not exist. */
const EXECUTE_DENIED = 1370

const mayBeMissing = (error: unknown): boolean => classify(error) === 'missing' || errnoOf(error) === EXECUTE_DENIED

export class Procedures {
  readonly database: Database<Answer>
  readonly schemaVersion: SchemaVersion
  readonly names: Names
  readonly #driver: MysqlDriver

  constructor(driver: MysqlDriver, names: Names, options: DatabaseOptions) {
    this.#driver = driver
    this.names = names
    const schema = {
      name: 'the tables and procedures of the leases',
      command: 'holdfast schema mysql',
      api: 'mysqlSchema()',
      loss: "Leases and queues are gone: a holder learns that at its next renewal, and tokens rise only by the server's clock",
      inspect: (executor: Executor) => inspectLeases(executor, names),
      create: async () => {
        await driver.define('the creation of tables and procedures', creationSql(names))
        this.schemaVersion.pin()
      },
    }
    this.database = new Database(driver, schema, options)
    this.schemaVersion = new SchemaVersion({
      ...options,
      storeName: 'mysql',
      read: (timeoutMs, spareMs) => this.#storedVersion(timeoutMs, spareMs),
      upgrade: this.database.install,
    })
  }

  /** Calls a procedure and returns its result sets. */
  call(name: string, values: readonly Value[], call: Call): Promise<Answer> {
    return this.database.attempt(call, (timeoutMs) => this.#send(name, values, { ...call, timeoutMs }))
  }

  /** Calls a procedure that only reads. Before the first installation it returns no rows, and creates nothing. */
  async read(name: string, values: readonly Value[], call: Call): Promise<readonly Row[]> {
    const answer = await this.database.read(call, (timeoutMs) => this.#send(name, values, { ...call, timeoutMs }))
    return answer?.sets[0] ?? []
  }

  /** Lends a connection to `use`, together with the version of the procedures. */
  withConnection<T>(call: Call, use: (connection: Executor<Answer>, version: number) => Promise<T>): Promise<T> {
    return this.database.attempt(call, (timeoutMs) =>
      this.schemaVersion.send(timeoutMs, mayBeMissing, (version) =>
        this.#driver.withConnection({ ...call, timeoutMs }, (connection) => use(connection, version)),
      ),
    )
  }

  /** Repairs an emptied meta table. Without its row, the procedures answer "locked" for every new key. */
  checkMeta(timeoutMs: number): Promise<void> {
    return this.database.attempt({ label: 'a check of the tables', timeoutMs }, async (leftMs) => {
      if ((await this.#storedVersion(leftMs)) === undefined) throw new MissingRowError(this.names.meta)
    })
  }

  statement(name: string, values: readonly Value[], version: number): Statement {
    return { text: `CALL ${this.names.procedure(name, version)}(${values.map(() => '?').join(', ')})`, values }
  }

  #send(name: string, values: readonly Value[], call: Call & { timeoutMs: number }): Promise<Answer> {
    return this.schemaVersion.send(call.timeoutMs, mayBeMissing, (version) =>
      this.#driver.run(this.statement(name, values, version), call),
    )
  }

  #storedVersion(timeoutMs: number | undefined, spareMs?: number): Promise<number | undefined> {
    const call = { label: 'a check of the tables', timeoutMs, spareMs }
    return storedVersion({ query: (text, values = []) => this.#driver.run({ text, values }, call) }, this.names)
  }
}
