// Runs on Bun. Uses a Redis lock, a Redis cache and a Postgres fence, and then Bun's own SQL client.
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

const [holder, waiter] = [1, 2].map(() => createLeases({ store: redisStore(redis) }))
const firstLease = await holder.acquire('prices')
await assert.rejects(waiter.acquire('prices', { waitMs: 0 }), LeaseHeldError)
const waiting = waiter.acquire('prices')
await firstLease.release()
const secondLease = await waiting

await pool.query('create table prices as select 1 as price')
const fence = postgresFence()
const write = ({ grant }, price) =>
  fence.transaction(pool, grant, (tx) => tx.query('update prices set price = $1', [price]))

const caches = [1, 2].map(() => createCache({ store: redisCacheStore(redis) }))
let loadCount = 0
async function load() {
  loadCount++
  return (await pool.query('select price from prices')).rows[0].price
}
const [writerPrices, readerPrices] = caches.map((cache) => cache.namespace('prices', { load }))
assert.equal(await writerPrices.get('tea'), 1)
assert.equal(await readerPrices.get('tea'), 1)
assert.equal(loadCount, 1)

await writerPrices.update('tea', () => write(secondLease, 2))
await assert.rejects(write(firstLease, 3), StaleTokenError)
assert.equal(await readerPrices.get('tea'), 2)

// Holdfast treats Bun's SQL as postgres.js. The store creates its tables only if it can read the error's SQLSTATE.
const sql = new SQL(connectionString)
const bunSqlLeases = createLeases({ store: postgresStore(sql) })
await sql`create table notes (id int)`
const insertTwoNotes = (tx) => [tx`insert into notes values (1)`, tx`insert into notes values (2)`]
await bunSqlLeases.hold('notes', ({ grant }) => fence.transaction(sql, grant, insertTwoNotes))
assert.equal((await sql`select id from notes`).length, 2)

const writeBehindCache = createCache()
await writeBehindCache
  .namespace('notes', { load, writeBehind: postgresJournal(sql, { save: insertTwoNotes }) })
  .set('tea', 1)
await writeBehindCache.close()
assert.equal((await sql`select id from notes`).length, 4)

await secondLease.release()
await Promise.all([holder, waiter, bunSqlLeases, ...caches].map((client) => client.close()))
await Promise.all([redis.quit(), pool.end(), sql.end()])
