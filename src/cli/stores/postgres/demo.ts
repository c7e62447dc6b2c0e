// The demo's registers in Postgres: two rows and a fence. Their schema has a unique name, and is dropped when the demo
// ends.
import { postgresFence } from '../../../stores/postgres/index.js'
import { type Registers, written } from '../../demo/registers.js'
import type { PostgresPool } from './client.js'

export async function postgresRegisters(pool: PostgresPool, name: string): Promise<Registers> {
  const fence = postgresFence({ schema: name })
  await pool.transaction((tx) => fence.install(tx))
  const table = `"${name.replaceAll('"', '""')}".registers`
  await pool.query(`create table if not exists ${table} (name text primary key, text text not null)`)
  await pool.query(`insert into ${table} values ('plain', ''), ('fenced', '') on conflict do nothing`)
  return {
    write: (register, text, grant) =>
      written(() =>
        pool.transaction(async (tx, query) => {
          if (register === 'fenced') await fence.admit(tx, grant)
          await query(`update ${table} set text = $1 where name = $2`, [text, register])
        }),
      ),
    async read(register) {
      // A locking read is never served by a cache or a replica.
      const [row] = await pool.query(`select text from ${table} where name = $1 for share`, [register])
      return String(row?.text ?? '')
    },
    async close() {
      await pool.query(`drop schema if exists "${name.replaceAll('"', '""')}" cascade`)
    },
  }
}
