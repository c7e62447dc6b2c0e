// The part of the package sqlite3 that Sequelize calls, on better-sqlite3. sqlite3 would compile SQLite a second time.
import Driver from 'better-sqlite3'

type Callback = (this: unknown, error: unknown, rows?: unknown) => void

export class Database {
  readonly #db: Driver.Database

  constructor(path: string, _mode: number, opened: Callback) {
    this.#db = new Driver(path)
    setImmediate(opened, null)
  }

  serialize(use: () => void): void {
    use()
  }

  all(sql: string, parameters: object = {}, answered?: Callback): void {
    // Sequelize names the parameters `$1`, and better-sqlite3 wants `1`.
    const values = Object.fromEntries(Object.entries(parameters).map(([name, value]) => [name.slice(1), value]))
    try {
      const statement = this.#db.prepare(sql)
      const rows = statement.reader ? statement.all(values) : []
      answered?.call(statement.reader ? {} : statement.run(values), null, rows)
    } catch (error) {
      answered?.call({}, error)
    }
  }

  run(sql: string, parameters?: object, answered: Callback = () => {}): void {
    this.all(sql, parameters, answered)
  }

  close(closed?: Callback): void {
    this.#db.close()
    closed?.(null)
  }
}
