// The data of `holdfast demo` in Postgres: two rows, called registers. A fence protects one row, and the other row
// accepts every write.
import { postgresFence } from '../../../stores/postgres/index.js'
import { type DemoRegisters, tryRegisterWrite } from '../../demo/registers.js'
import type { PostgresPool } from './pool.js'

export async function postgresRegisters(pool: PostgresPool, name: string): Promise<DemoRegisters> {
  const fence = postgresFence({ schema: name })
  await pool.transaction((tx) => fence.install(tx))
  const table = `"${name.replaceAll('"', '""')}".registers`
  await pool.query(`create table if not exists ${table} (name text primary key, text text not null)`)
  await pool.query(`insert into ${table} values ('plain', ''), ('fenced', '') on conflict do nothing`)
  return {
    write: (register, text, grant) =>
      tryRegisterWrite(() =>
        pool.transaction(async (tx, query) => {
          if (register === 'fenced') await fence.admit(tx, grant)
          await query(`update ${table} set text = $1 where name = $2`, [text, register])
        }),
      ),
    async read(register) {
      // FOR SHARE keeps a proxy from answering out of its cache or from a replica.
      const [row] = await pool.query(`select text from ${table} where name = $1 for share`, [register])
      return String(row?.text ?? '')
    },
    async close() {
      await pool.query(`drop schema if exists "${name.replaceAll('"', '""')}" cascade`)
    },
  }
}
