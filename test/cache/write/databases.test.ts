// `cache.transaction` around the transactions of real drivers, query builders and ORMs, with the cache in Redis.
import { randomUUID } from 'node:crypto'
import { createRequire } from 'node:module'
import { drizzle } from 'drizzle-orm/node-postgres'
import { Redis } from 'ioredis'
import knex from 'knex'
import { Kysely, PostgresDialect, sql } from 'kysely'
import type { RowDataPacket } from 'mysql2/promise'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { MysqlServer } from '../../servers/mysql.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { LATEST_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import { Gate, LONG_TIMEOUT_MS, openCache, range } from '../helpers.js'

const SELECT = 'select id, n from counters'
const INCREMENT = 'update counters set n = n + 1'

let database: PostgresServer
let mysql: MysqlServer
let redisServer: RedisServer
let redis: Redis
beforeAll(async () => {
  ;[database, mysql, redisServer] = await Promise.all([
    PostgresServer.start(),
    MysqlServer.start(),
    RedisServer.start(),
  ])
  redis = new Redis(redisServer.port, '127.0.0.1')
  const pool = mysql.pool()
  for (const text of ['create table counters (id int primary key, n int)', 'insert into counters values (1, 0)']) {
    await Promise.all([database.sql(text), pool.query(text)])
  }
  await pool.end()
})
afterAll(async () => {
  redis?.disconnect()
  await Promise.all([database, mysql, redisServer].map((server) => server?.stop()))
})

interface Driver {
  /** The row as the driver returns it. */
  read(): Promise<unknown>
  /** Changes the row in a transaction, and runs `inside` before the commit. */
  change(inside: () => Promise<void>): Promise<unknown>
  close(): Promise<unknown>
}

const newPool = () => new pg.Pool({ connectionString: database.url }).on('error', () => {})

async function byHand(client: { query(text: string): Promise<unknown>; release(): void }, inside: () => Promise<void>) {
  try {
    await client.query('begin')
    await client.query(INCREMENT)
    await inside()
    await client.query('commit')
  } catch (error) {
    await client.query('rollback')
    throw error
  } finally {
    client.release()
  }
}

const drivers: Record<string, () => Driver | Promise<Driver>> = {
  pg(pool = newPool()) {
    return {
      read: async () => (await pool.query(SELECT)).rows[0],
      change: async (inside) => byHand(await pool.connect(), inside),
      close: () => pool.end(),
    }
  },
  'postgres.js'(db = postgres(database.url)) {
    return {
      read: async () => (await db.unsafe(SELECT))[0],
      change: (inside) => db.begin((tx) => tx.unsafe(INCREMENT).then(inside)),
      close: () => db.end(),
    }
  },
  mysql2(pool = mysql.pool()) {
    return {
      read: async () => (await pool.query<RowDataPacket[]>(SELECT))[0],
      change: async (inside) => byHand(await pool.getConnection(), inside),
      close: () => pool.end(),
    }
  },
  Drizzle(db = drizzle(newPool())) {
    return {
      read: async () => (await db.execute(SELECT)).rows,
      change: (inside) => db.transaction((tx) => tx.execute(INCREMENT).then(inside)),
      close: () => db.$client.end(),
    }
  },
  Kysely(db = new Kysely<{ counters: { n: number } }>({ dialect: new PostgresDialect({ pool: newPool() }) })) {
    return {
      read: () => db.selectFrom('counters').selectAll().execute(),
      change: (inside) => db.transaction().execute((tx) => sql.raw(INCREMENT).execute(tx).then(inside)),
      close: () => db.destroy(),
    }
  },
  Knex(db = knex({ client: 'pg', connection: database.url })) {
    return {
      read: () => db('counters').first(),
      change: (inside) => db.transaction((tx) => tx('counters').increment('n').then(inside)),
      close: () => db.destroy(),
    }
  },
}

drivers.Prisma = () => {
  const require = createRequire(new URL('../../clients/orms/', import.meta.url))
  const adapter = new (require('@prisma/adapter-pg').PrismaPg)({ connectionString: database.url })
  const db = new (require('@prisma/client').PrismaClient)({
    adapter,
    transactionOptions: { maxWait: LONG_TIMEOUT_MS, timeout: LONG_TIMEOUT_MS },
  })
  return {
    read: () => db.counters.findFirst(),
    change: (inside) => db.$transaction((tx: typeof db) => tx.$executeRawUnsafe(INCREMENT).then(inside)),
    close: () => db.$disconnect(),
  }
}

drivers['Prisma 8'] = async () => {
  const db = (await import(new URL('prisma8.ts', LATEST_FOLDER).href)).connect({ url: database.url })
  const increment = db.raw.sql([INCREMENT]).affectedCount().build()
  return {
    read: async () => await db.query(db.raw.sql([SELECT]).returnsRow({ n: 'pg/int4@1' }).build()),
    change: (inside) => db.transaction((tx: typeof db) => tx.execute(increment).then(inside)),
    close: () => db.close(),
  }
}

function setUp(consistency: 'read-after-write' | 'strong', load: () => Promise<unknown>) {
  const clock = new VirtualClock()
  const cache = openCache({ clock, store: redisCacheStore(redis, { prefix: randomUUID() }) })
  return { clock, cache, counters: cache.namespace('counters', { consistency, load, loadTimeoutMs: LONG_TIMEOUT_MS }) }
}

it.each([
  ['Prisma 6', 'orms', '@prisma/client'],
  ['Prisma 7', 'prisma7', './node_modules/.prisma/postgresql'],
])('results of %s with computed fields are cached, also with a Decimal', async (_, folder, client) => {
  const require = createRequire(new URL(`../../clients/${folder}/`, import.meta.url))
  const { Prisma, PrismaClient } = require(client)
  const adapter = new (require('@prisma/adapter-pg').PrismaPg)({ connectionString: database.url })
  const price = { needs: { id: true }, compute: ({ id }: { id: string }) => new Prisma.Decimal(id) }
  const db = new PrismaClient({ adapter }).$extends({ result: { notes: { price } } })
  onTestFinished(() => db.$disconnect())
  await database.sql("create table if not exists notes as select '1.5' as id")
  const load = async () => [
    ...(await db.notes.findMany()),
    { ...(await db.notes.findFirst()) },
    await db.notes.findFirst({ select: { price: true } }),
    ...(await db.$queryRawUnsafe('select 1.5 as price')),
  ]
  const types = {
    Decimal: { class: Prisma.Decimal, encode: String, decode: (text: string) => new Prisma.Decimal(text) },
  }
  const cache = openCache({ types })
  const notes = cache.namespace('notes', { load, loadTimeoutMs: LONG_TIMEOUT_MS })
  await notes.get(1)
  const computed = { price: new Prisma.Decimal('1.5') }
  expect(await notes.get(1)).toEqual([{ id: '1.5', ...computed }, { id: '1.5', ...computed }, computed, computed])
  expect([notes.stats.hits, cache.events]).toEqual([1, []])
})

const levels = ['read-after-write', 'strong'] as const

describe.each(Object.entries(drivers))('with %s', (_, connect) => {
  let driver: Driver
  beforeAll(async () => {
    driver = await connect()
  }, 600_000)
  afterAll(() => driver.close())

  it.each(levels)('%s: reads during an open transaction leave no old row in the cache', async (consistency) => {
    const { cache, counters } = setUp(consistency, driver.read)
    const before = await counters.get(1)
    const gate = new Gate()
    const changing = cache.transaction(() => driver.change(() => counters.invalidate(1).then(gate.wait)))
    await gate.reached
    for (const _ of range(3)) expect(await counters.get(1)).toEqual(before)
    gate.open()
    await changing
    expect(await counters.get(1)).toEqual(await driver.read())
    expect(await counters.get(1)).not.toEqual(before)
  })

  it('after a rollback the caller gets its own error, and the cache has the unchanged row', async () => {
    const { cache, counters } = setUp('read-after-write', driver.read)
    const before = await driver.read()
    const error = new Error('changed my mind')
    const inside = () => counters.get(1, () => 'uncommitted').then(() => Promise.reject(error))
    await expect(cache.transaction(() => driver.change(inside))).rejects.toBe(error)
    expect(await counters.get(1)).toEqual(before)
  })
})

it.each(levels)('%s: the connection is cut during a COMMIT that lands later', async (consistency) => {
  const proxy = await tcpProxy({ port: database.port })
  const admin = new pg.Client(database.url)
  const writer = new pg.Client({ host: proxy.host, port: proxy.port, user: 'postgres' }).on('error', () => {})
  onTestFinished(() => admin.end().then(() => proxy.close()))
  await Promise.all([admin.connect(), writer.connect()])
  // The trigger runs during COMMIT, and waits for a lock that the test holds.
  await admin.query(`
    drop function if exists hold cascade;
    create function hold() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create constraint trigger hold after update on counters initially deferred for each row execute function hold();
    select pg_advisory_lock(1)`)
  const read = async (): Promise<number> => (await admin.query(SELECT)).rows[0].n
  const { clock, counters } = setUp(consistency, read)
  const before = await read()

  const writing = counters.update(1, () => writer.query(`begin; ${INCREMENT}; commit`))
  await waitUntil('the commit', async () => (await admin.query('select from pg_locks where not granted')).rowCount)
  proxy.cut()
  await expect(writing).rejects.toThrow()
  expect(await counters.get(1)).toBe(before)
  await admin.query('select pg_advisory_unlock(1)')
  await waitUntil('the commit to land', async () => (await read()) > before)
  if (consistency !== 'strong') await clock.advance(10_000)
  expect(await counters.get(1)).toBe(before + 1)
})
