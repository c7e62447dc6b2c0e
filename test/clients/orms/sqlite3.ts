// Implements the part of the `sqlite3` package that Sequelize calls, on top of better-sqlite3. Installing the real
// package would compile SQLite a second time.
import Driver from 'better-sqlite3'

type Callback = (this: unknown, error: unknown, rows?: unknown) => void

export class Database {
  readonly #db: Driver.Database

  constructor(path: string, _mode: number, onOpen: Callback) {
    this.#db = new Driver(path)
    setImmediate(onOpen, null)
  }

  serialize(callback: () => void): void {
    callback()
  }

  all(sql: string, parameters: object = {}, onResult?: Callback): void {
    // Sequelize names the parameters `$1`, and better-sqlite3 wants `1`.
    const values = Object.fromEntries(Object.entries(parameters).map(([name, value]) => [name.slice(1), value]))

    try {
      const statement = this.#db.prepare(sql)
      const rows = statement.reader ? statement.all(values) : []
      onResult?.call(statement.reader ? {} : statement.run(values), null, rows)
    } catch (error) {
      onResult?.call({}, error)
    }
  }

  run(sql: string, parameters?: object, onResult: Callback = () => {}): void {
    this.all(sql, parameters, onResult)
  }

  close(onClose?: Callback): void {
    this.#db.close()
    onClose?.(null)
  }
}
