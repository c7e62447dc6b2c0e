// @module-tag servers
// The cache with real database drivers: which of their result types it can store, and that transactions which exhaust
// a connection pool can still read cached reference data.
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { MysqlServer } from '../../servers/mysql.js'
import { PostgresServer } from '../../servers/postgres.js'
import { Gate, LONG_TIMEOUT_MS, openCache, range } from '../helpers.js'

let postgresServer: PostgresServer
let mysqlServer: MysqlServer
beforeAll(async () => {
  ;[postgresServer, mysqlServer] = await Promise.all([PostgresServer.start(), MysqlServer.start()])
})
afterAll(() => Promise.all([postgresServer, mysqlServer].map((server) => server?.stop())))

function openPgPool(options: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: postgresServer.url, ...options }).on('error', () => {})
  onTestFinished(() => pool.end())
  return pool
}

/** Returns the value of a second read, and whether that was a hit. */
async function readTwice(load: () => PromiseLike<unknown>): Promise<{ value: unknown; wasHit: boolean }> {
  const rows = openCache().namespace('rows', { load, loadTimeoutMs: LONG_TIMEOUT_MS })
  await rows.get(1)
  const value = await rows.get(1)
  return { value, wasHit: rows.stats.hits === 1 }
}

it('a query result of postgres.js is cached as a plain array, also inside an object', async () => {
  const sql = postgres(postgresServer.url)
  onTestFinished(() => sql.end())

  const topLevel = await readTwice(() => sql`select 1 as id, to_timestamp(0) as at`)
  expect(topLevel).toStrictEqual({ value: [{ id: 1, at: new Date(0) }], wasHit: true })

  const nested = await readTwice(async () => ({ none: await sql`select 1 where false` }))
  expect(nested).toStrictEqual({ value: { none: [] }, wasHit: true })
})

it.each(['query', 'execute'] as const)('the rows from %s() of mysql2 are cached as plain objects', async (method) => {
  const pool = mysqlServer.pool()
  onTestFinished(() => pool.end())
  const statement = "select 'Ada' as name"
  const load = async () => (await (method === 'query' ? pool.query(statement) : pool.execute(statement)))[0]

  expect(await readTwice(load)).toStrictEqual({ value: [{ name: 'Ada' }], wasHit: true })
})

it('the row class of an older mysql2 is cached as a plain object', async () => {
  // The cache recognizes this class by its name.
  class TextRow {
    readonly id = 1
  }

  expect(await readTwice(async () => new TextRow())).toStrictEqual({ value: { id: 1 }, wasHit: true })
})

it('an interval of pg is returned uncached, and is cached once a type parser makes it a string', async () => {
  const client = await openPgPool().connect()
  try {
    const load = async () => (await client.query("select interval '30 days' as trial")).rows[0]
    expect(await readTwice(load)).toStrictEqual({ value: await load(), wasHit: false })

    client.setTypeParser(pg.types.builtins.INTERVAL, String)
    expect(await readTwice(load)).toStrictEqual({ value: { trial: '30 days' }, wasHit: true })
  } finally {
    client.release()
  }
})

it('with hitsInTransactions, transactions that hold every connection of the pool read a cached setting', async () => {
  const pool = openPgPool({ max: 3 })
  const cache = openCache()
  const load = async () => (await pool.query("select 'EUR' as value")).rows[0].value
  const settings = cache.namespace('settings', { hitsInTransactions: true, load, loadTimeoutMs: LONG_TIMEOUT_MS })
  await settings.get('currency')

  // Each request reads the setting only once all three connections are taken, so a load would never get one.
  const allConnected = new Gate()
  let connectedCount = 0
  const handleRequest = async () => {
    const client = await pool.connect()
    if (++connectedCount === 3) allConnected.open()
    await allConnected.wait()
    return settings.get('currency').finally(() => client.release())
  }
  const currencies = await Promise.all(range(3).map(() => cache.transaction(handleRequest)))

  expect(currencies).toEqual(['EUR', 'EUR', 'EUR'])
})
