// Calls the lease store's PL/pgSQL functions, in the schema version that is installed in the database.
import type { Clock } from '../../../core/clock.js'
import type { Random } from '../../../core/random.js'
import { Database } from '../../shared/sql/database.js'
import type { Call, Cells, Statement, Value } from '../../shared/sql/driver.js'
import { SchemaVersion } from '../../shared/sql/schema-version.js'
import type { PostgresDriver } from '../driver/driver.js'
import { literal, type Names } from '../driver/names.js'
import { leasesSchema, tablesOf } from './schema.js'

/** A statement that depends on the version, since the names of the functions do. */
type Versioned = (version: number) => Statement

export interface LeaseDatabaseOptions {
  readonly migrate: boolean
  readonly clock: Clock
  readonly random: Random
}

export class LeaseDatabase extends Database {
  readonly version: SchemaVersion
  readonly driver: PostgresDriver
  readonly names: Names
  /** The text of a call, by function and version. */
  readonly #callTexts = new Map<string, string>()

  constructor(driver: PostgresDriver, names: Names, options: LeaseDatabaseOptions) {
    const { migrate, clock } = options
    const version = new SchemaVersion({
      storeName: 'postgres',
      clock,
      migrate,
      read: (timeoutMs, spareMs) => storedVersion(driver, names, { timeoutMs, spareMs }),
      upgrade: () => this.install(),
    })
    super(driver, leasesSchema(driver, names, version), options)
    this.version = version
    this.driver = driver
    this.names = names
  }

  /** Calls a function, and returns its row. */
  call(name: string, values: readonly Value[], call: Call): Promise<Cells | undefined> {
    return this.callWith((version) => ({ text: this.#callText(name, version, values), values, prepared: true }), call)
  }

  /** Like `call`, with a statement that the caller builds around the function. */
  async callWith(statement: Versioned, call: Call): Promise<Cells | undefined> {
    const wasIsolated = this.driver.isolates
    const [row] = await this.attempt(call, this.#sender(statement, call))
    // A function returns null, and changes nothing, unless the transaction is READ COMMITTED.
    if (row?.[0] !== null || wasIsolated) return row
    this.driver.isolates = true
    return this.callWith(statement, call)
  }

  /** Runs a statement that only reads. Before the first installation the result is empty. */
  async select(statement: Versioned, call: Call): Promise<readonly Cells[]> {
    return (await this.read(call, this.#sender(statement, call))) ?? []
  }

  #sender(statement: Versioned, { label, spareMs }: Call): (timeoutMs: number) => Promise<readonly Cells[]> {
    const { driver } = this
    const isMissing = (error: unknown) => driver.classify(error) === 'missing'
    return async (timeoutMs) => {
      const send = (version: number) => driver.run(statement(version), { label, timeoutMs, spareMs })
      return (await this.version.send(timeoutMs, isMissing, send)).rows
    }
  }

  /**
   * The statement names all tables, so it fails as soon as one is dropped, even if this call does not need that table.
   * The server resolves these names only when it parses the statement.
   */
  #callText(name: string, version: number, values: readonly Value[]): string {
    const known = this.#callTexts.get(name + version)
    if (known !== undefined) return known
    const parameters = values.map((_, i) => `$${i + 1}`).join(', ')
    const tables = tablesOf(this.names, version).map((table) => `${literal(table)}::regclass is not null`)
    const text = `select * from ${this.names.fn(name, version)}(${parameters}) where ${tables.join(' and ')}`
    this.#callTexts.set(name + version, text)
    return text
  }
}

async function storedVersion(
  driver: PostgresDriver,
  names: Names,
  limits: Omit<Call, 'label'>,
): Promise<number | undefined> {
  try {
    const statement = { text: `select version::text from ${names.meta}`, values: [] }
    return Number((await driver.run(statement, { label: 'a check of the tables', ...limits })).rows[0]?.[0])
  } catch (error) {
    if (driver.classify(error) === 'missing') return undefined
    throw error
  }
}
