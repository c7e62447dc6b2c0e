// @module-tag servers
// Runs `cache.transaction` around the transactions of real drivers, query builders and ORMs, with the cache in Redis.
// Also covers caching Prisma's results, and a commit whose connection breaks.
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

let postgresServer: PostgresServer
let mysqlServer: MysqlServer
let redisServer: RedisServer
let redis: Redis
beforeAll(async () => {
  ;[postgresServer, mysqlServer, redisServer] = await Promise.all([
    PostgresServer.start(),
    MysqlServer.start(),
    RedisServer.start(),
  ])
  redis = new Redis(redisServer.port, '127.0.0.1')

  const pool = mysqlServer.pool()
  for (const text of ['create table counters (id int primary key, n int)', 'insert into counters values (1, 0)']) {
    await Promise.all([postgresServer.sql(text), pool.query(text)])
  }
  await pool.end()
})
afterAll(async () => {
  redis?.disconnect()
  await Promise.all([postgresServer, mysqlServer, redisServer].map((server) => server?.stop()))
})

interface Driver {
  /** Returns the counter's row, in the driver's own format. */
  read(): Promise<unknown>
  /** Increments the counter in a transaction, and runs `beforeCommit` inside it. */
  increment(beforeCommit: () => Promise<void>): Promise<unknown>
  close(): Promise<unknown>
}

const createPool = () => new pg.Pool({ connectionString: postgresServer.url }).on('error', () => {})

/** For drivers that have no transaction helper. */
async function incrementInTransaction(
  client: { query(text: string): Promise<unknown>; release(): void },
  beforeCommit: () => Promise<void>,
) {
  try {
    await client.query('begin')
    await client.query(INCREMENT)
    await beforeCommit()
    await client.query('commit')
  } catch (error) {
    await client.query('rollback')
    throw error
  } finally {
    client.release()
  }
}

const drivers: Record<string, () => Driver | Promise<Driver>> = {
  pg(pool = createPool()) {
    return {
      read: async () => (await pool.query(SELECT)).rows[0],
      increment: async (beforeCommit) => incrementInTransaction(await pool.connect(), beforeCommit),
      close: () => pool.end(),
    }
  },
  'postgres.js'(db = postgres(postgresServer.url)) {
    return {
      read: async () => (await db.unsafe(SELECT))[0],
      increment: (beforeCommit) => db.begin((tx) => tx.unsafe(INCREMENT).then(beforeCommit)),
      close: () => db.end(),
    }
  },
  mysql2(pool = mysqlServer.pool()) {
    return {
      read: async () => (await pool.query<RowDataPacket[]>(SELECT))[0],
      increment: async (beforeCommit) => incrementInTransaction(await pool.getConnection(), beforeCommit),
      close: () => pool.end(),
    }
  },
  Drizzle(db = drizzle(createPool())) {
    return {
      read: async () => (await db.execute(SELECT)).rows,
      increment: (beforeCommit) => db.transaction((tx) => tx.execute(INCREMENT).then(beforeCommit)),
      close: () => db.$client.end(),
    }
  },
  Kysely(db = new Kysely<{ counters: { n: number } }>({ dialect: new PostgresDialect({ pool: createPool() }) })) {
    return {
      read: () => db.selectFrom('counters').selectAll().execute(),
      increment: (beforeCommit) => db.transaction().execute((tx) => sql.raw(INCREMENT).execute(tx).then(beforeCommit)),
      close: () => db.destroy(),
    }
  },
  Knex(db = knex({ client: 'pg', connection: postgresServer.url })) {
    return {
      read: () => db('counters').first(),
      increment: (beforeCommit) => db.transaction((tx) => tx('counters').increment('n').then(beforeCommit)),
      close: () => db.destroy(),
    }
  },
}

drivers.Prisma = () => {
  const require = createRequire(new URL('../../clients/orms/', import.meta.url))
  const adapter = new (require('@prisma/adapter-pg').PrismaPg)({ connectionString: postgresServer.url })
  const db = new (require('@prisma/client').PrismaClient)({
    adapter,
    transactionOptions: { maxWait: LONG_TIMEOUT_MS, timeout: LONG_TIMEOUT_MS },
  })
  return {
    read: () => db.counters.findFirst(),
    increment: (beforeCommit) => db.$transaction((tx: typeof db) => tx.$executeRawUnsafe(INCREMENT).then(beforeCommit)),
    close: () => db.$disconnect(),
  }
}

drivers['Prisma 8'] = async () => {
  const db = (await import(new URL('prisma8.ts', LATEST_FOLDER).href)).connect({ url: postgresServer.url })
  const incrementQuery = db.raw.sql([INCREMENT]).affectedCount().build()
  return {
    read: async () => await db.query(db.raw.sql([SELECT]).returnsRow({ n: 'pg/int4@1' }).build()),
    increment: (beforeCommit) => db.transaction((tx: typeof db) => tx.execute(incrementQuery).then(beforeCommit)),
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
])('results of %s with a computed Decimal field are cached', async (_, folder, clientModule) => {
  const require = createRequire(new URL(`../../clients/${folder}/`, import.meta.url))
  const { Prisma, PrismaClient } = require(clientModule)
  const adapter = new (require('@prisma/adapter-pg').PrismaPg)({ connectionString: postgresServer.url })
  const price = { needs: { id: true }, compute: ({ id }: { id: string }) => new Prisma.Decimal(id) }
  const db = new PrismaClient({ adapter }).$extends({ result: { notes: { price } } })
  onTestFinished(() => db.$disconnect())
  await postgresServer.sql("create table if not exists notes as select '1.5' as id")

  // The Decimal appears in a result, in a copy of a result, as the only selected field, and in a raw query.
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
  expect(notes.stats.hits).toBe(1)
  expect(cache.events).toEqual([])
})

const CONSISTENCY_LEVELS = ['read-after-write', 'strong'] as const

describe.each(Object.entries(drivers))('with %s', (_, connect) => {
  let driver: Driver
  beforeAll(async () => {
    driver = await connect()
  }, 600_000)
  afterAll(() => driver.close())

  it.each(CONSISTENCY_LEVELS)('%s: reads before the commit leave no stale row in the cache', async (consistency) => {
    const { cache, counters } = setUp(consistency, driver.read)
    const initial = await counters.get(1)

    // The transaction updates and invalidates the row, and then waits before its commit.
    const commitGate = new Gate()
    const transaction = cache.transaction(() => driver.increment(() => counters.invalidate(1).then(commitGate.wait)))
    await commitGate.reached
    for (const _ of range(3)) expect(await counters.get(1)).toEqual(initial)

    commitGate.open()
    await transaction
    expect(await counters.get(1)).toEqual(await driver.read())
    expect(await counters.get(1)).not.toEqual(initial)
  })

  it('after a rollback the caller gets its own error, and the cache has the unchanged row', async () => {
    const { cache, counters } = setUp('read-after-write', driver.read)
    const initial = await driver.read()
    const error = new Error('changed my mind')
    const readThenFail = () => counters.get(1, () => 'uncommitted').then(() => Promise.reject(error))

    await expect(cache.transaction(() => driver.increment(readThenFail))).rejects.toBe(error)

    expect(await counters.get(1)).toEqual(initial)
  })
})

it.each(CONSISTENCY_LEVELS)('%s: reads see a COMMIT that succeeds after its connection broke', async (consistency) => {
  const proxy = await tcpProxy({ port: postgresServer.port })
  const admin = new pg.Client(postgresServer.url)
  const writer = new pg.Client({ host: proxy.host, port: proxy.port, user: 'postgres' }).on('error', () => {})
  onTestFinished(() => admin.end().then(() => proxy.close()))
  await Promise.all([admin.connect(), writer.connect()])

  // The deferred trigger runs during COMMIT, and waits for a lock that the test holds.
  await admin.query(`
    drop function if exists hold cascade;
    create function hold() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create constraint trigger hold after update on counters initially deferred for each row execute function hold();
    select pg_advisory_lock(1)`)
  const read = async (): Promise<number> => (await admin.query(SELECT)).rows[0].n
  const { clock, counters } = setUp(consistency, read)
  const initial = await read()

  // The connection breaks while the COMMIT waits. The update rejects, and a read still gets the previous value.
  const writing = counters.update(1, () => writer.query(`begin; ${INCREMENT}; commit`))
  await waitUntil(
    'the commit to wait',
    async () => (await admin.query('select from pg_locks where not granted')).rowCount,
  )
  proxy.cut()
  await expect(writing).rejects.toThrow()
  expect(await counters.get(1)).toBe(initial)

  // Postgres then completes the commit. A strong read must see it immediately, and other reads after 10 s, when the
  // cache repeats the invalidation of the failed write.
  await admin.query('select pg_advisory_unlock(1)')
  await waitUntil('the commit to complete', async () => (await read()) > initial)
  if (consistency !== 'strong') await clock.advance(10_000)
  expect(await counters.get(1)).toBe(initial + 1)
})
