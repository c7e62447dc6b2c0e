// What real drivers return is cached, and transactions that use up a real pool still get their reference data.
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { MysqlServer } from '../../servers/mysql.js'
import { PostgresServer } from '../../servers/postgres.js'
import { Gate, LONG_TIMEOUT_MS, openCache, range } from '../helpers.js'

let database: PostgresServer
let mysql: MysqlServer
beforeAll(async () => {
  ;[database, mysql] = await Promise.all([PostgresServer.start(), MysqlServer.start()])
})
afterAll(() => Promise.all([database, mysql].map((server) => server?.stop())))

function poolWith(options: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: database.url, ...options }).on('error', () => {})
  onTestFinished(() => pool.end())
  return pool
}

/** Returns the value of a second read, and whether that was a hit. */
async function readTwice(load: () => PromiseLike<unknown>): Promise<[unknown, boolean]> {
  const rows = openCache().namespace('rows', { load, loadTimeoutMs: LONG_TIMEOUT_MS })
  await rows.get(1)
  return [await rows.get(1), rows.stats.hits === 1]
}

it('a result list of postgres.js is cached as a plain list', async () => {
  const sql = postgres(database.url)
  onTestFinished(() => sql.end())
  expect(await readTwice(() => sql`select 1 as id, to_timestamp(0) as at`)).toStrictEqual([
    [{ id: 1, at: new Date(0) }],
    true,
  ])
  expect(await readTwice(async () => ({ none: await sql`select 1 where false` }))).toStrictEqual([{ none: [] }, true])
})

it.each(['query', 'execute'] as const)('the rows of mysql2 are cached as plain objects: %s', async (method) => {
  const pool = mysql.pool()
  onTestFinished(() => pool.end())
  const text = "select 'Ada' as name"
  const load = async () => (await (method === 'query' ? pool.query(text) : pool.execute(text)))[0]
  expect(await readTwice(load)).toStrictEqual([[{ name: 'Ada' }], true])
})

it('the row class of an older mysql2 is cached as a plain object', async () => {
  class TextRow {
    readonly id = 1
  }
  expect(await readTwice(async () => new TextRow())).toStrictEqual([{ id: 1 }, true])
})

it('an interval of pg is returned uncached, and is cached as text with a type parser', async () => {
  const client = await poolWith().connect()
  try {
    const load = async () => (await client.query("select interval '30 days' as trial")).rows[0]
    expect(await readTwice(load)).toStrictEqual([await load(), false])
    client.setTypeParser(pg.types.builtins.INTERVAL, String)
    expect(await readTwice(load)).toStrictEqual([{ trial: '30 days' }, true])
  } finally {
    client.release()
  }
})

it('with hitsInTransactions, transactions that hold every connection of the pool read a cached setting', async () => {
  const pool = poolWith({ max: 3 })
  const cache = openCache()
  const load = async () => (await pool.query("select 'EUR' as value")).rows[0].value
  const settings = cache.namespace('settings', { hitsInTransactions: true, load, loadTimeoutMs: LONG_TIMEOUT_MS })
  await settings.get('currency')
  const allConnected = new Gate()
  let connected = 0
  const request = async () => {
    const client = await pool.connect()
    if (++connected === 3) allConnected.open()
    await allConnected.wait()
    return settings.get('currency').finally(() => client.release())
  }
  expect(await Promise.all(range(3).map(() => cache.transaction(request)))).toEqual(['EUR', 'EUR', 'EUR'])
})
