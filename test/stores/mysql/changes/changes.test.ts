// `mysqlChanges` tells a cache which rows have changed. Triggers write each change to a table called the inbox. Caches
// move the changes in numbered batches to a second table, the log, and poll it.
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

function createPool(options: PoolOptions = {}) {
  const pool = server.pool(options)
  onTestFinished(() => pool.end())
  return pool
}

/** Recreates the database with the items 1 to 3, whose `n` is 0. Returns a pool for it. */
async function resetDatabase() {
  const pool = createPool({ multipleStatements: true })
  await pool.query(`DROP DATABASE test; CREATE DATABASE test; USE test;
    CREATE TABLE items (id INT PRIMARY KEY, n INT DEFAULT 0, extra INT); INSERT INTO items (id) VALUES (1), (2), (3)`)
  return pool
}

/** Starts a cache that follows `items`, and loads `n` for the ids 1 to 4. Its entries never expire by themselves. */
async function startFollower(pool = createPool()) {
  const cache = openCache()
  const load = async (id: number) =>
    ((await pool.query('SELECT n FROM items WHERE id = ?', [id]))[0] as ChangedRow)[0]?.n
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  await cache.follow(mysqlChanges(pool), { items: (row) => items.invalidate(row.id) })
  await items.getMany([1, 2, 3, 4])

  const waitForItem = ({ id, n }: { id: number; n: number | undefined }) =>
    waitUntil(`item ${id} is ${n}`, async () => (await items.get(id)) === n)
  return { cache, items, waitForItem }
}

it('mysqlChanges delivers inserts, updates and deletes to several caches that start concurrently', async () => {
  const pool = await resetDatabase()
  // The followers race to install the change log, in no forced order. The writes come after all have started.
  const followers = await Promise.all(range(3).map(() => startFollower()))

  await pool.query(
    'INSERT INTO items (id) VALUES (4); UPDATE items SET n = 1 WHERE id = 1; DELETE FROM items WHERE id = 2',
  )

  for (const { waitForItem } of followers) {
    await Promise.all([
      waitForItem({ id: 4, n: 0 }),
      waitForItem({ id: 1, n: 1 }),
      waitForItem({ id: 2, n: undefined }),
    ])
  }
  expect(followers.flatMap(({ cache }) => cache.events)).toEqual([])
})

it('mysqlChanges neither waits for an open transaction nor skips it when it commits late', async () => {
  const pool = await resetDatabase()
  const { items, waitForItem } = await startFollower()

  // This change gets the lowest id in the inbox, but commits last.
  const slowTx = await pool.getConnection()
  await slowTx.query('BEGIN; UPDATE items SET n = 1 WHERE id = 1')

  // The later changes fill more than two batches of 500, and arrive while the transaction is open.
  await pool.query(`INSERT INTO items (id) VALUES ${range(1_200).map((i) => `(${i + 10})`)}`)
  await pool.query('UPDATE items SET n = 2 WHERE id = 2')
  await waitForItem({ id: 2, n: 2 })

  await slowTx.query('COMMIT')
  await waitForItem({ id: 1, n: 1 })

  // If the whole cache had been cleared, this read would load -1.
  expect(await items.get(3, () => -1)).toBe(0)
})

it('an idle poll of MySQL is one statement, and fails in a transaction that the application has left open', async () => {
  await resetDatabase()
  const pool = createPool({ connectionLimit: 1 })
  const log = await (mysqlChanges(pool) as ChangeSourceBackend).open(['items'])
  const position = await log.end()
  const countStatements = async () =>
    Number(((await pool.query("SHOW STATUS LIKE 'Questions'"))[0] as ChangedRow)[0].Value)

  const statementsBefore = await countStatements()
  for (const _ of range(5)) expect(await log.read(position)).toEqual({ changes: [], position, ageMs: 0 })
  expect((await countStatements()) - statementsBefore - 1).toBe(5) // SHOW STATUS counts itself

  // A position ends with the timestamp of its batch, so with an extra digit it is not in the log.
  expect(await log.read(`${position}1`)).toBeUndefined()

  await pool.query('START TRANSACTION WITH CONSISTENT SNAPSHOT')
  await expect(log.read(position)).rejects.toThrow('open transaction')
})

it("a tag with the row's id invalidates every spelling of a key that MySQL's collation treats as equal", async () => {
  const pool = await resetDatabase()
  await pool.query(
    "CREATE TABLE people (id INT, name CHAR(9) CHARSET utf8mb4, n INT); INSERT people VALUES (1, 'Ada', 0)",
  )
  const cache = openCache()
  const load = async (name: string) =>
    ((await pool.query('SELECT * FROM people WHERE name = ?', [name]))[0] as ChangedRow[])[0]
  const people = cache.namespace('people', { ...NO_EXPIRY, load, tags: (row) => [`person:${row.id}`] })
  await cache.follow(mysqlChanges(pool), { people: (row) => cache.invalidateTag(`person:${row.id}`) })

  const allSpellingsHave = async (n: number) =>
    (await people.getMany(['Ada', 'ADA', 'adá'])).every((row) => row?.n === n)
  expect(await allSpellingsHave(0)).toBe(true)

  await pool.query('UPDATE people SET n = 1')

  await waitUntil('the new row under each key', () => allSpellingsHave(1))
})

it('mysqlChanges delivers exact values despite an unusual table name, column types and pool options', async () => {
  const pool = await resetDatabase()
  const quotedTable = "`it's ``?`"
  await pool.query(`CREATE TABLE ${quotedTable} (id BIGINT, \`o'rg\` INT(5) ZEROFILL, flag BIT, uuid BINARY(2), day DATE,
    a VARCHAR(20) COLLATE utf8mb4_unicode_ci, b TEXT COLLATE utf8mb4_general_ci, c CHAR(1) CHARSET latin1, file BLOB)`)

  const changedRows: ChangedRow[] = []
  const unusualPool = createPool({ nestTables: true, charset: 'latin1', namedPlaceholders: true })
  unusualPool.pool.on('connection', (connection) =>
    connection.query("SET autocommit = 0, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'"),
  )
  await openCache().follow(mysqlChanges(unusualPool), { "it's `?": (row) => changedRows.push(row) })

  await pool.query(
    `INSERT INTO ${quotedTable} VALUES (9007199254740993, 7, 1, X'00ff', '2026-01-02', '😀"\\\\', '{}', 'é', X'ff')`,
  )
  await pool.query(`UPDATE ${quotedTable} SET b = NULL`)
  await waitUntil('three rows', () => changedRows.length === 3)

  // The id is too large for a number, and the triggers leave out the BLOB column.
  const insertedRow = {
    id: '9007199254740993',
    "o'rg": 7,
    flag: 1,
    uuid: '00ff',
    day: '2026-01-02',
    a: '😀"\\',
    b: '{}',
    c: 'é',
  }
  // The UPDATE delivers both its old and its new row.
  expect(changedRows).toEqual([insertedRow, insertedRow, { ...insertedRow, b: null }])
})

it('after a column is dropped, writes succeed and reach the cache, and maintenance replaces the triggers', async () => {
  const pool = await resetDatabase()
  const { waitForItem } = await startFollower()
  const log = await (mysqlChanges(pool) as ChangeSourceBackend).open(['items'])

  await pool.query('ALTER TABLE items DROP COLUMN extra; UPDATE items SET n = 1')
  await waitForItem({ id: 1, n: 1 })
  await log.maintain()

  const [triggers] = await pool.query('SHOW TRIGGERS')
  expect(triggers).toHaveLength(3)
  expect(JSON.stringify(triggers)).not.toContain('extra')
  // The log still has its first batch. A position has the form `batchNumber@timestamp`.
  expect(await log.rewind(await log.end(), 3_600_000)).toMatch(/^1@/)
})

it('mysqlChanges gives a user without the CREATE privilege working SQL, and names a missing table', async () => {
  const pool = await resetDatabase()
  await pool.query("CREATE USER app@'127.0.0.1'; GRANT SELECT, INSERT, DELETE, TRIGGER ON test.* TO app@'127.0.0.1'")

  // The error ends with a script for an administrator, whose delimiter is `//`.
  const { message } = await startFollower(createPool({ user: 'app' })).catch((error) => error)
  for (const sql of message.split('//').slice(1, -1)) await pool.query(sql)

  const { waitForItem, cache } = await startFollower(createPool({ user: 'app' }))
  await pool.query('UPDATE items SET n = 1')
  await waitForItem({ id: 1, n: 1 })

  await expect(cache.follow(mysqlChanges(pool), { itmes() {} })).rejects.toThrow(/existing table.*itmes/)
})
