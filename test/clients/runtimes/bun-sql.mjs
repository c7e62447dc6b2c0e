// Runs on Bun. Uses its own SQL client for a lock, a fenced write and a write-behind cache.
import assert from 'node:assert/strict'
import { SQL } from 'bun'
import { createLeases } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresFence, postgresJournal, postgresStore } from 'holdfast/postgres'

// Holdfast treats Bun's SQL as postgres.js. The store creates its tables only if it can read the error's SQLSTATE.
const sql = new SQL(process.env.DATABASE_URL)
const leases = createLeases({ store: postgresStore(sql) })
await sql`create table notes (id int)`
const insertTwoNotes = (tx) => [tx`insert into notes values (1)`, tx`insert into notes values (2)`]
await leases.hold('notes', ({ grant }) => postgresFence().transaction(sql, grant, insertTwoNotes))
assert.equal((await sql`select id from notes`).length, 2)

const cache = createCache()
const writeBehind = postgresJournal(sql, { save: insertTwoNotes })
await cache.namespace('notes', { load: () => 0, writeBehind }).set('tea', 1)
await cache.close()
assert.equal((await sql`select id from notes`).length, 4)

await leases.close()
await sql.end()
