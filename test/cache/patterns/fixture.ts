// A Postgres and a Redis server for a test file, with an empty database and key prefix for each test.
import { Redis } from 'ioredis5'
import { afterAll, beforeAll, onTestFinished } from 'vitest'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { createPgPool } from '../../stores/postgres/clients.js'
import { LONG_TIMEOUT_MS, openCache } from '../helpers.js'

/** No entry expires during a test, so only an invalidation can make a new value visible. */
export const NO_EXPIRY = { ttlMs: () => 3_600_000, loadTimeoutMs: LONG_TIMEOUT_MS }

/** Starts the servers before the file's tests, and returns the function that creates a test's fixture. */
export function useServers() {
  let postgres: PostgresServer
  let redis: RedisServer
  let testCount = 0

  beforeAll(async () => {
    // Following changes by logical replication needs this WAL level, and the tests of a file share the server's slots.
    const settings = ['wal_level = logical', 'max_replication_slots = 50']
    ;[postgres, redis] = await Promise.all([PostgresServer.start({ settings }), RedisServer.start()])
  })
  afterAll(() => Promise.all([postgres.stop(), redis.stop()]))

  /** The table `items` has the ids 0 to 99, each with n = 0. Tests log writes in `saved`, ordered by `place`. */
  return async function createFixture() {
    const name = `test${++testCount}`
    await postgres.sql(`create database ${name}`)
    const url = postgres.url.replace(/postgres$/, name)

    const pool = createPgPool(url)
    const client = new Redis(redis.port, '127.0.0.1').on('error', () => {})
    onTestFinished(async () => {
      client.disconnect()
      await pool.end()
    })

    await pool.query(`create table items (id bigint primary key, n int not null default 0 check (n >= 0));
      insert into items select generate_series(0, 99);
      create table saved (place serial, id int, n int)`)

    return {
      postgres,
      redis,
      url,
      pool,
      client,
      prefix: name,
      /** The arguments of process.ts. */
      programArguments: [redis.port, url, name],
      openCache: () => openCache({ store: redisCacheStore(client, { prefix: name }) }),
      load: async (id: number | string): Promise<number | undefined> =>
        (await pool.query('select n from items where id = $1', [id])).rows[0]?.n,
      /** Counts rows. `fromClause` is a table name, optionally followed by a WHERE clause. */
      count: async (fromClause: string): Promise<number> =>
        Number((await pool.query(`select count(*) from ${fromClause}`)).rows[0].count),
    }
  }
}

export type CacheFixture = Awaited<ReturnType<ReturnType<typeof useServers>>>
