import type { PoolOptions } from 'mysql2/promise'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { mysqlChanges } from '../../../../src/stores/mysql/index.js'
import { openCache, range } from '../../../cache/helpers.js'
import { NO_EXPIRY } from '../../../cache/patterns/fixture.js'
import { MysqlServer } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'

let server: MysqlServer
beforeAll(async () => {
  server = await MysqlServer.start()
})
afterAll(() => server.stop())

function newPool(options: PoolOptions = {}) {
  const pool = server.pool(options)
  onTestFinished(() => pool.end())
  return pool
}

async function newDatabase() {
  const pool = newPool({ multipleStatements: true })
  await pool.query(`DROP DATABASE test; CREATE DATABASE test; USE test;
    CREATE TABLE items (id INT PRIMARY KEY, n INT DEFAULT 0, extra INT); INSERT INTO items (id) VALUES (1), (2), (3)`)
  return pool
}

async function following(pool = newPool()) {
  const cache = openCache()
  const load = async (id: number) =>
    ((await pool.query('SELECT n FROM items WHERE id = ?', [id]))[0] as ChangedRow)[0]?.n
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  await cache.follow(mysqlChanges(pool), { items: (row) => items.invalidate(row.id) })
  await items.getMany([1, 2, 3, 4])
  const until = (id: number, n?: number) => waitUntil(`item ${id} is ${n}`, async () => (await items.get(id)) === n)
  return { cache, items, until }
}

it('mysqlChanges brings inserts, updates and deletes to several caches that start at once', async () => {
  const pool = await newDatabase()
  const all = await Promise.all(range(3).map(() => following()))
  await pool.query(
    'INSERT INTO items (id) VALUES (4); UPDATE items SET n = 1 WHERE id = 1; DELETE FROM items WHERE id = 2',
  )
  for (const { until } of all) await Promise.all([until(4, 0), until(1, 1), until(2, undefined)])
  expect(all.flatMap(({ cache }) => cache.events)).toEqual([])
})

it('mysqlChanges neither waits for an open transaction nor skips it when it commits late', async () => {
  const pool = await newDatabase()
  const { items, until } = await following()
  const slow = await pool.getConnection()
  await slow.query('BEGIN; UPDATE items SET n = 1 WHERE id = 1')
  await pool.query(`INSERT INTO items (id) VALUES ${range(1_200).map((i) => `(${i + 10})`)}`)
  await pool.query('UPDATE items SET n = 2 WHERE id = 2')
  await until(2, 2)
  await slow.query('COMMIT')
  await until(1, 1)
  expect(await items.get(3, () => -1)).toBe(0)
})

it('an idle poll of MySQL is one statement, and fails in a transaction that the application has left open', async () => {
  await newDatabase()
  const pool = newPool({ connectionLimit: 1 })
  const log = await (mysqlChanges(pool) as ChangeSourceBackend).open(['items'])
  const position = await log.end()
  const sent = async () => Number(((await pool.query("SHOW STATUS LIKE 'Questions'"))[0] as ChangedRow)[0].Value)
  const before = await sent()
  for (const _ of range(5)) expect(await log.read(position)).toEqual({ changes: [], position, ageMs: 0 })
  expect((await sent()) - before - 1).toBe(5)
  expect(await log.read(`${position}1`)).toBeUndefined()
  await pool.query('START TRANSACTION WITH CONSISTENT SNAPSHOT')
  await expect(log.read(position)).rejects.toThrow('open transaction')
})

it("a tag of the row's id invalidates every spelling of a key that MySQL takes for the same", async () => {
  const pool = await newDatabase()
  await pool.query(
    "CREATE TABLE people (id INT, name CHAR(9) CHARSET utf8mb4, n INT); INSERT people VALUES (1, 'Ada', 0)",
  )
  const cache = openCache()
  const load = async (name: string) =>
    ((await pool.query('SELECT * FROM people WHERE name = ?', [name]))[0] as ChangedRow[])[0]
  const people = cache.namespace('people', { ...NO_EXPIRY, load, tags: (row) => [`person:${row.id}`] })
  await cache.follow(mysqlChanges(pool), { people: (row) => cache.invalidateTag(`person:${row.id}`) })
  const allAre = async (n: number) => (await people.getMany(['Ada', 'ADA', 'adá'])).every((row) => row?.n === n)
  expect(await allAre(0)).toBe(true)
  await pool.query('UPDATE people SET n = 1')
  await waitUntil('the new row under each key', () => allAre(1))
})

it('mysqlChanges passes rows exactly, for any table name, column type and pool options', async () => {
  const pool = await newDatabase()
  const table = "`it's ``?`"
  await pool.query(`CREATE TABLE ${table} (id BIGINT, \`o'rg\` INT(5) ZEROFILL, flag BIT, uuid BINARY(2), day DATE,
    a VARCHAR(20) COLLATE utf8mb4_unicode_ci, b TEXT COLLATE utf8mb4_general_ci, c CHAR(1) CHARSET latin1, file BLOB)`)
  const rows: ChangedRow[] = []
  const unusual = newPool({ nestTables: true, charset: 'latin1', namedPlaceholders: true })
  unusual.pool.on('connection', (one) => one.query("SET autocommit = 0, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'"))
  await openCache().follow(mysqlChanges(unusual), { "it's `?": (row) => rows.push(row) })
  await pool.query(
    `INSERT INTO ${table} VALUES (9007199254740993, 7, 1, X'00ff', '2026-01-02', '😀"\\\\', '{}', 'é', X'ff')`,
  )
  await pool.query(`UPDATE ${table} SET b = NULL`)
  await waitUntil('three rows', () => rows.length === 3)
  const row = {
    id: '9007199254740993',
    "o'rg": 7,
    flag: 1,
    uuid: '00ff',
    day: '2026-01-02',
    a: '😀"\\',
    b: '{}',
    c: 'é',
  }
  expect(rows).toEqual([row, row, { ...row, b: null }])
})

it('writes go on and reach the cache after a column is dropped, and the MySQL triggers are replaced', async () => {
  const pool = await newDatabase()
  const { until } = await following()
  const log = await (mysqlChanges(pool) as ChangeSourceBackend).open(['items'])
  await pool.query('ALTER TABLE items DROP COLUMN extra; UPDATE items SET n = 1')
  await until(1, 1)
  await log.maintain()
  const [triggers] = await pool.query('SHOW TRIGGERS')
  expect(triggers).toHaveLength(3)
  expect(JSON.stringify(triggers)).not.toContain('extra')
  expect(await log.rewind(await log.end(), 3_600_000)).toMatch(/^1@/)
})

it('mysqlChanges prints the SQL for a user without the rights, and names a missing table', async () => {
  const pool = await newDatabase()
  await pool.query("CREATE USER app@'127.0.0.1'; GRANT SELECT, INSERT, DELETE, TRIGGER ON test.* TO app@'127.0.0.1'")
  const { message } = await following(newPool({ user: 'app' })).catch((error) => error)
  for (const sql of message.split('//').slice(1, -1)) await pool.query(sql)
  const { until, cache } = await following(newPool({ user: 'app' }))
  await pool.query('UPDATE items SET n = 1')
  await until(1, 1)
  await expect(cache.follow(mysqlChanges(pool), { itmes() {} })).rejects.toThrow('existing table')
})
