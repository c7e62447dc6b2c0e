// A Redis lock, the cache in Redis and a Postgres fence, for Bun and its own SQL client.
import assert from 'node:assert/strict'
import { SQL } from 'bun'
import { createLeases, LeaseHeldError, StaleTokenError } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresFence, postgresJournal, postgresStore } from 'holdfast/postgres'
import { redisCacheStore, redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import pg from 'pg'

assert.ok(process.versions.bun)
const [redisPort, connectionString] = process.argv.slice(2)
const redis = new Redis(Number(redisPort), '127.0.0.1')
const pool = new pg.Pool({ connectionString })

const [one, two] = [1, 2].map(() => createLeases({ store: redisStore(redis) }))
const first = await one.acquire('prices')
await assert.rejects(two.acquire('prices', { waitMs: 0 }), LeaseHeldError)
const waiting = two.acquire('prices')
await first.release()
const second = await waiting

await pool.query('create table prices as select 1 as price')
const fence = postgresFence()
const write = ({ grant }, price) =>
  fence.transaction(pool, grant, (tx) => tx.query('update prices set price = $1', [price]))

const caches = [1, 2].map(() => createCache({ store: redisCacheStore(redis) }))
let loads = 0
async function load() {
  loads++
  return (await pool.query('select price from prices')).rows[0].price
}
const [here, there] = caches.map((cache) => cache.namespace('prices', { load }))
assert.deepEqual([await here.get('tea'), await there.get('tea'), loads], [1, 1, 1])

await here.update('tea', () => write(second, 2))
await assert.rejects(write(first, 3), StaleTokenError)
assert.equal(await there.get('tea'), 2)

// Bun's SQL passes for postgres.js. The store creates its tables only if it can read the error's SQLSTATE.
const sql = new SQL(connectionString)
const onBunSql = createLeases({ store: postgresStore(sql) })
await sql`create table notes (id int)`
const insertTwo = (tx) => [tx`insert into notes values (1)`, tx`insert into notes values (2)`]
await onBunSql.hold('notes', ({ grant }) => fence.transaction(sql, grant, insertTwo))
assert.equal((await sql`select id from notes`).length, 2)

const saving = createCache()
await saving.namespace('notes', { load, writeBehind: postgresJournal(sql, { save: insertTwo }) }).set('tea', 1)
await saving.close()
assert.equal((await sql`select id from notes`).length, 4)

await second.release()
await Promise.all([one, two, onBunSql, ...caches].map((client) => client.close()))
await Promise.all([redis.quit(), pool.end(), sql.end()])
