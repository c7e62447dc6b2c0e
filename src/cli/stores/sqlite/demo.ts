// The data of `holdfast demo` in SQLite: two rows, called registers. A fence protects one row, and the other row
// accepts every write. The rows are in a separate file, which plays the role of the application's database.
import { type SqliteDatabaseClass, sqliteFence } from '../../../stores/sqlite/index.js'
import { type DemoRegisters, tryRegisterWrite } from '../../demo/registers.js'

export function sqliteRegisters(path: string, Database: SqliteDatabaseClass): DemoRegisters {
  const database = new Database(path)
  database.exec(
    `create table registers (name text primary key, text text not null); insert into registers values ('plain', ''), ('fenced', '')`,
  )
  const fence = sqliteFence()
  const update = database.prepare('update registers set text = ? where name = ?')
  const select = database.prepare('select text from registers where name = ?')

  return {
    write: (register, text, grant) =>
      tryRegisterWrite(() =>
        register === 'fenced'
          ? fence.transaction(database, grant, () => update.run(text, 'fenced'))
          : update.run(text, 'plain'),
      ),
    read: async (register) => (select.get(register) as { text: string }).text,
    close: async () => void database.close(),
  }
}
