// The databases of `storage-growth.test.ts`. Each lists its tables or keys from its own catalog, so that those of a new
// feature are counted too.
import { join } from 'node:path'
import { Redis } from 'ioredis'
import type { RowDataPacket } from 'mysql2/promise'
import pg from 'pg'
import { onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../src/cache/follow/types.js'
import { type Cache, createCache } from '../../../src/cache/index.js'
import type { Records } from '../../../src/idempotency/contract.js'
import type { Grant, LeaseStore } from '../../../src/protocol/contract.js'
import { mongodbFence, mongodbRecords, mongodbStore } from '../../../src/stores/mongodb/index.js'
import { mysqlChanges, mysqlFence, mysqlRecords, mysqlStore } from '../../../src/stores/mysql/index.js'
import {
  postgresChanges,
  postgresFence,
  postgresJournal,
  postgresRecords,
  postgresStore,
} from '../../../src/stores/postgres/index.js'
import { redisCacheStore, redisFence, redisRecords, redisStore } from '../../../src/stores/redis/index.js'
import { sqliteFence, sqliteRecords, sqliteStore } from '../../../src/stores/sqlite/index.js'
import { createServerFolder, removeFolder } from '../../servers/folders.js'
import { MongodbServer } from '../../servers/mongodb.js'
import { MysqlServer } from '../../servers/mysql.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { loadDriver } from '../../stores/sqlite/drivers.js'

export interface Database {
  open(): { store: LeaseStore & { prune(): Promise<number> }; records: Records }
  /** Makes one fenced write. */
  fence(grant: Grant): unknown
  pruneFence(options: { prefix: string; olderThanMs: number }): unknown
  /** Uses the features of the cache that store something in this database. */
  useCache?(orders: string[]): Promise<void>
  /** Moves all stored timestamps back by `ms`. */
  age(ms: number): Promise<void>
  /** The number of entries in each table or collection, or of the keys with each pattern. */
  count(): Promise<Record<string, number>>
}

type Query = (sql: string) => Promise<Record<string, unknown>[]>

/**
 * `columnsSql` lists every column as `c`, with its table as `t`. A value counts as a timestamp if its column's name
 * ends in `_us` or `_ms`, and it is after 2001 (1e12 ms).
 */
function sqlAgeAndCount(query: Query, columnsSql: string): Pick<Database, 'age' | 'count'> {
  return {
    async age(ms) {
      for (const { t: table, c: column } of await query(columnsSql)) {
        const unitsPerMs = { _us: 1_000, _ms: 1 }[String(column).slice(-3)]
        if (unitsPerMs !== undefined)
          await query(
            `update ${table} set ${column} = ${column} - ${ms * unitsPerMs} where ${column} > ${1e12 * unitsPerMs}`,
          )
      }
    },
    async count() {
      const counts: Record<string, number> = {}
      for (const { t: table } of await query(columnsSql)) {
        // `orders` is the application's own table.
        if (table !== 'orders')
          counts[String(table)] ??= Number((await query(`select count(*) as n from ${table}`))[0]?.n)
      }
      return counts
    },
  }
}

const listColumnsSql = (schema: string): string =>
  `select table_name as t, column_name as c from information_schema.columns where table_schema = '${schema}'`

/** Inserts the orders while a cache follows their table, which fills the change log. */
async function followOrders(cache: Cache, changes: ChangeSourceBackend, query: Query, orders: string[]): Promise<void> {
  await query('create table if not exists orders (id varchar(50))')
  const seenIds = new Set<string>()
  const follower = await cache.follow(changes, { orders: ({ id }) => seenIds.add(id) })

  await query(`insert into orders values ${orders.map((id) => `('${id}')`)}`)
  await waitUntil('the cache has seen all orders', () => orders.every((id) => seenIds.has(id)))
  await follower.close()

  // A running follower does this maintenance every 30 seconds.
  await (await changes.open(['orders'])).maintain()
}

async function postgres(): Promise<Database> {
  const server = await PostgresServer.start()
  const pool = new pg.Pool({ connectionString: server.url }).on('error', () => {})
  onTestFinished(() => pool.end().then(() => server.stop()))
  const query: Query = async (sql) => (await pool.query(sql)).rows
  const fence = postgresFence()
  await fence.install(pool)

  return {
    ...sqlAgeAndCount(query, listColumnsSql('public')),
    open: () => ({ store: postgresStore(pool), records: postgresRecords(pool) }),
    fence: (grant) => fence.transaction(pool, grant),
    pruneFence: (options) => fence.prune(pool, options),
    async useCache(orders) {
      await using cache = createCache()
      await followOrders(cache, postgresChanges(pool) as ChangeSourceBackend, query, orders)
      const views = cache.namespace('views', { writeBehind: postgresJournal(pool, { save: async () => {} }) })
      await Promise.all(orders.map((id) => views.set(id, 1)))
    },
  }
}

async function mysql(): Promise<Database> {
  const server = await MysqlServer.start({ args: ['--innodb-flush-log-at-trx-commit=0'] })
  const pool = server.pool()
  onTestFinished(() => pool.end().then(() => server.stop()))
  const query: Query = async (sql) => (await pool.query<RowDataPacket[]>(sql))[0]
  const fence = mysqlFence()
  await fence.install(pool)

  return {
    ...sqlAgeAndCount(query, listColumnsSql('test')),
    open: () => ({ store: mysqlStore(pool), records: mysqlRecords(pool) }),
    fence: (grant) => fence.transaction(pool, grant),
    pruneFence: (options) => fence.prune(pool, options),
    async useCache(orders) {
      await using cache = createCache()
      await followOrders(cache, mysqlChanges(pool) as ChangeSourceBackend, query, orders)
    },
  }
}

async function sqlite(): Promise<Database> {
  const folder = createServerFolder('sqlite')
  const options = {
    path: join(folder, 'leases.db'),
    Database: await loadDriver('@photostructure/sqlite'),
    synchronous: 'normal',
  } as const
  await sqliteStore(options).close()

  const appDb = new options.Database(join(folder, 'app.db'))
  const leasesDb = new options.Database(options.path)
  onTestFinished(() => {
    for (const connection of [appDb, leasesDb]) connection.close()
    removeFolder(folder)
  })

  appDb.exec('PRAGMA synchronous = off')
  const fence = sqliteFence()
  fence.install(appDb)

  const columnsSql =
    "select s.name as t, i.name as c from sqlite_schema s, pragma_table_info(s.name) i where s.type = 'table'"
  const ageAndCountIn = (file: typeof appDb) =>
    sqlAgeAndCount(async (sql) => file.prepare(sql).all() as never, columnsSql)
  return {
    open: () => ({ store: sqliteStore(options), records: sqliteRecords(options) }),
    fence: (grant) => fence.transaction(appDb, grant),
    pruneFence: (pruning) => fence.prune(appDb, pruning),
    async age(ms) {
      await ageAndCountIn(leasesDb).age(ms)
      // The `ended` column has timestamps inside its text.
      const rows = leasesDb.prepare('select key, ended from holdfast_lease where ended is not null').all()
      for (const { key, ended } of rows as { key: string; ended: string }[]) {
        leasesDb.prepare('update holdfast_lease set ended = ? where key = ?').run(String(ageValue(ended, ms)), key)
      }
    },
    count: async () => ({ ...(await ageAndCountIn(leasesDb).count()), ...(await ageAndCountIn(appDb).count()) }),
  }
}

async function mongodb(): Promise<Database> {
  const server = await MongodbServer.start()
  const client = server.client()
  onTestFinished(() => client.close().then(() => server.stop()))
  const appDb = client.db('app')
  const fence = mongodbFence(appDb)
  await fence.install()

  return {
    open: () => ({ store: mongodbStore(appDb), records: mongodbRecords(appDb) }),
    fence: (grant) => fence.transaction(grant),
    pruneFence: (options) => fence.prune(options),
    async age(ms) {
      for (const collection of await appDb.collections()) {
        const updates = (await collection.find({ stamp: { $exists: true } }).toArray()).map(({ _id, ...fields }) => {
          const $set = Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, ageValue(value, ms)]))
          return { updateOne: { filter: { _id }, update: { $set } } }
        })
        if (updates.length > 0) await collection.bulkWrite(updates)
      }
    },
    async count() {
      const counts: Record<string, number> = {}
      for (const collection of await appDb.collections())
        counts[collection.collectionName] = await collection.countDocuments()
      return counts
    },
  }
}

/** Moves back the timestamps in a stored value. A timestamp is a date or a 13-digit number, also inside JSON. */
function ageValue(value: unknown, ms: number): unknown {
  if (value instanceof Date) return new Date(Number(value) - ms)
  if (typeof value === 'string')
    return value.replaceAll(/(?<=[:,])\d{13}\b/g, (timestamp) => String(Number(timestamp) - ms))
  return typeof value === 'number' && value > 1e12 && value < 1e13 ? value - ms : value
}

/** Shortens the remaining TTL of every key, which deletes the keys that would have expired. */
const AGE_KEYS_LUA = `for _, key in ipairs(redis.call('keys', '*')) do
  local leftMs = redis.call('pttl', key)
  if leftMs >= 0 then redis.call('pexpire', key, leftMs - ARGV[1]) end
end`
/** Counts the members of each collection, so that the growth of a single key is noticed too. */
const KEY_SIZES_LUA = `local commands, sizes = { hash = 'hlen', set = 'scard', zset = 'zcard', list = 'llen', stream = 'xlen' }, {}
for i, key in ipairs(redis.call('keys', '*')) do
  sizes[i] = { key, redis.call(commands[redis.call('type', key).ok] or 'exists', key) }
end
return sizes`

async function redis(): Promise<Database> {
  const server = await RedisServer.start()
  const client = new Redis(server.port, '127.0.0.1')
  onTestFinished(() => client.quit().then(() => server.stop()))
  const fence = redisFence(client)
  await fence.install()

  return {
    open: () => ({ store: redisStore(client), records: redisRecords(client) }),
    fence: (grant) => fence.set(grant, `{${grant.key}}:state`, 'paid', { ttlMs: 60_000 }),
    pruneFence: (options) => fence.prune(options),
    async useCache(orders) {
      await using cache = createCache({ store: redisCacheStore(client), storeTimeoutMs: 60_000 })
      const cached = cache.namespace('orders', { load: (id: string) => id, tags: (_, id) => [id] })
      await Promise.all(orders.map((id) => cached.get(id)))
      await Promise.all(orders.map((id, i) => (i % 2 === 0 ? cached.invalidate(id) : cache.invalidateTag(id))))
    },
    age: async (ms) => void (await client.eval(AGE_KEYS_LUA, 0, ms)),
    async count() {
      const counts: Record<string, number> = {}
      for (const [key, size] of (await client.eval(KEY_SIZES_LUA, 0)) as [string, number][]) {
        // Groups the keys that differ only in their UUID.
        const pattern = key.replace(/[0-9a-f-]{36}/, '*')
        counts[pattern] = (counts[pattern] ?? 0) + size
      }
      return counts
    },
  }
}

export const DATABASES: Record<string, () => Promise<Database>> = { postgres, mysql, sqlite, mongodb, redis }
