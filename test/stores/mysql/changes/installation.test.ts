// Migrations and accounts around a change log in MySQL: writes go on, and the follower finds out what it missed.
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { changeLogFinding } from '../../../../src/cli/stores/mysql/doctor-changes.js'
import { type MysqlChangesOptions, mysqlChanges } from '../../../../src/stores/mysql/index.js'
import { openCacheWithRepairControl } from '../../../cache/follow/helpers.js'
import { NO_EXPIRY } from '../../../cache/patterns/fixture.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { MysqlServer } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'

let server: MysqlServer
beforeAll(async () => {
  server = await MysqlServer.start({ args: ['--log-bin=binlog', '--server-id=1'] })
})
afterAll(() => server.stop())

function newPool(user = 'root') {
  const pool = server.pool({ user, multipleStatements: true })
  onTestFinished(() => pool.end())
  return pool
}

async function newDatabase() {
  const pool = newPool()
  await pool.query(`DROP DATABASE test; CREATE DATABASE test; USE test; SET GLOBAL log_bin_trust_function_creators = 1;
    CREATE TABLE items (id INT PRIMARY KEY, n INT, digest CHAR(8), flag TINYINT); INSERT INTO items VALUES (1, 0, 'ff80c3fe', 1)`)
  return pool
}

async function newUser(admin: Pool, name: string) {
  await admin.query(`CREATE USER ${name}@'127.0.0.1'; GRANT ALL ON test.* TO ${name}@'127.0.0.1'`)
  return newPool(name)
}

const select = async (pool: Pool, sql: string) => (await pool.query<RowDataPacket[]>(sql))[0]
const openLog = (pool: Pool, options: MysqlChangesOptions = {}, table = 'items') =>
  (mysqlChanges(pool, options) as ChangeSourceBackend).open([table])

async function following(pool: Pool, options: MysqlChangesOptions = {}, table = 'items') {
  const cache = openCacheWithRepairControl()
  const load = async () => (await select(pool, 'SELECT n FROM items'))[0]?.n
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  const rows: ChangedRow[] = []
  await cache.follow(mysqlChanges(pool, options), { [table]: (row) => rows.push(row) && items.invalidate(row.id) })
  await items.get(1)
  const until = (n: number) => waitUntil(`the item is ${n}`, async () => (await items.get(1)) === n)
  return { cache, rows, until, set: (n: number) => pool.query(`UPDATE items SET n = ${n}`).then(() => until(n)) }
}

it.each([
  'ALTER TABLE items MODIFY digest VARBINARY(8); UPDATE items SET n = 1, digest = UNHEX(digest)',
  'ALTER TABLE items MODIFY flag BIT(1); UPDATE items SET n = 1',
  'ALTER TABLE items DROP n; ALTER TABLE items ADD n BIGINT DEFAULT 1',
  'CREATE TABLE other LIKE items; INSERT INTO other (id, n) VALUES (1, 1); RENAME TABLE items TO old, other TO items',
])('in MySQL, writes work and the follower says that it clears the cache after "%s"', async (migration) => {
  const pool = await newDatabase()
  const { cache, until, set } = await following(pool)
  await pool.query(migration)
  cache.skipToRepair()
  await until(1)
  await waitUntil('the report', () => cache.eventTypes().includes('changes-lost'))
  await set(2)
  expect(cache.eventTypes()).not.toContain('follow-failed')
})

it.each(['', 'ANSI'])(
  'with sql_mode "%s", each truncation of the MySQL inbox clears all caches and says so, and a repair alone does not',
  async (mode) => {
    const admin = await newDatabase()
    const pool = newPool()
    pool.pool.on('connection', (one) => one.query(`SET sql_mode = '${mode}'`))
    const logs = [await openLog(pool), await openLog(pool)] as const
    const lossesAfter = async (sql: string) => {
      const position = await logs[0].end()
      await admin.query(sql)
      await logs[0].maintain()
      const losses = []
      for (const log of logs) losses.push((await log.read(position))?.changes.map(({ lost }) => String(lost)))
      return losses
    }
    const reported = logs.map(() => [expect.stringContaining('was truncated')])
    expect(await lossesAfter('DO 0')).toEqual([[], []])
    expect(await lossesAfter('UPDATE items SET n = 1; TRUNCATE holdfast_changes')).toEqual(reported)
    expect(await lossesAfter('TRUNCATE holdfast_changes; UPDATE items SET n = 2')).toEqual(reported)
    expect(await lossesAfter('OPTIMIZE TABLE holdfast_changes')).toEqual([[], []])
  },
)

it.each([
  'DROP TABLE holdfast_changes_log',
  'TRUNCATE holdfast_changes_log',
  'TRUNCATE holdfast_changes',
  "INSERT INTO holdfast_changes_log VALUES (2, 1, '[]'), (3, 2, '[]')",
])('after "%s", the repair and the pruning in MySQL need no lock that an open write has', async (migration) => {
  captureWarnings()
  const pool = await newDatabase()
  const log = await openLog(pool)
  await log.end()
  await pool.query(migration)
  const writer = await pool.getConnection()
  onTestFinished(() => writer.destroy())
  await writer.query('BEGIN; UPDATE items SET n = 1')
  await log.maintain()
  await writer.query('COMMIT')
  const position = await log.end()
  await pool.query('DELETE FROM items')
  expect((await log.read(position))?.changes).toContainEqual({ table: 'items', row: expect.objectContaining({ n: 1 }) })
})

it.each(['triggers', 'inbox'])(
  'writes in MySQL pass while the creation of the %s waits for an open transaction',
  async (what) => {
    captureWarnings()
    const pool = await newDatabase()
    if (what === 'inbox') await openLog(pool).then(() => pool.query('DROP TABLE holdfast_changes'))
    const other = await pool.getConnection()
    onTestFinished(() => other.destroy())
    await other.query('BEGIN; UPDATE items SET n = 1 WHERE id = 1')
    const opening = openLog(pool)
    const isWaiting = async () =>
      (await select(pool, 'SHOW PROCESSLIST')).some(({ State }) => /metadata lock/.test(State))
    await waitUntil('the installation waits', isWaiting)
    await pool.query('SET lock_wait_timeout = 4; INSERT INTO items (id) VALUES (2)')
    await other.query('COMMIT')
    expect(await (await opening).inspect()).toMatchObject({ isBlind: false })
  },
)

it('a MySQL user with rights on the followed table alone writes to it, and cannot read the log', async () => {
  const admin = await newDatabase()
  const { until } = await following(admin)
  await admin.query("CREATE USER clerk@'127.0.0.1'; GRANT SELECT (id), UPDATE ON test.items TO clerk@'127.0.0.1'")
  const clerk = newPool('clerk')
  await clerk.query('UPDATE items SET n = 1')
  await until(1)
  for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
    await expect(clerk.query(`SELECT 1 FROM ${table}`)).rejects.toThrow('denied')
  }
})

it('a handler that reads a column of a type that triggers leave out is reported', async () => {
  const pool = await newDatabase()
  await pool.query('ALTER TABLE items ADD body MEDIUMTEXT')
  const cache = openCacheWithRepairControl()
  await cache.follow(mysqlChanges(pool), { items: (row) => row.body.length })
  await pool.query("UPDATE items SET body = 'text'")
  expect(await waitUntil('the event', () => cache.events[0])).toMatchObject({
    type: 'changes-lost',
    cause: { message: expect.stringContaining('column body,') },
  })
})

it('a record that is not JSON clears the cache, and the follower goes on', async () => {
  const pool = await newDatabase()
  const { cache, set } = await following(pool)
  await pool.query(`INSERT INTO holdfast_changes (at_us, record) VALUES (1, '["items", {"flag": }]')`)
  await set(1)
  expect(cache.eventTypes()).toEqual(['changes-lost'])
})

it('the next follower replaces triggers whose definer was dropped, and doctor names them', async () => {
  const admin = await newDatabase()
  expect(await changeLogFinding(admin)).toBeUndefined()
  await openLog(await newUser(admin, 'spring'))
  expect(await changeLogFinding(admin)).toMatchObject({ level: 'ok' })
  await admin.query("DROP USER spring@'127.0.0.1'")
  const autumn = await newUser(admin, 'autumn')
  expect(await changeLogFinding(admin)).toMatchObject({ level: 'problem', read: expect.stringContaining('spring@') })
  expect(await changeLogFinding(autumn)).toMatchObject({ level: 'note' })
  await (await following(autumn)).set(1)
})

it('a running follower that may list the accounts replaces the triggers of a dropped definer only', async () => {
  const admin = await newDatabase()
  await openLog(await newUser(admin, 'retired'))
  const log = await openLog(admin)
  expect((await select(admin, 'SHOW TRIGGERS'))[0]?.Definer).toBe('retired@127.0.0.1')
  await admin.query("DROP USER retired@'127.0.0.1'")
  await log.maintain()
  await admin.query('UPDATE items SET n = 1')
})

it('with a binary log, a user who may not replace outdated triggers goes on with them, and warns once', async () => {
  const printed = captureWarnings()
  const admin = await newDatabase()
  await openLog(admin)
  await admin.query('SET GLOBAL log_bin_trust_function_creators = 0; ALTER TABLE items ADD city TEXT')
  await (await following(await newUser(admin, 'ordinary'))).set(1)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_TRIGGERS_OUTDATED: .*CREATE TRIGGER/s)])
})

it('with a binary log, a user who may not create the first triggers gets the SQL for an administrator', async () => {
  const admin = await newDatabase()
  await admin.query('SET GLOBAL log_bin_trust_function_creators = 0')
  await expect(openLog(await newUser(admin, 'first'))).rejects.toThrow(/as an administrator.*CREATE TRIGGER/s)
})

it('the repair names a followed MySQL table that was dropped', async () => {
  const pool = await newDatabase()
  const log = await openLog(pool)
  await pool.query('DROP TABLE items')
  await expect(log.maintain()).rejects.toThrow(/must be an existing table.*items/)
})

it('MySQL triggers of the first version are replaced under the same names, and current ones are left alone', async () => {
  const pool = await newDatabase()
  await openLog(pool)
  const names = async () => (await select(pool, 'SHOW TRIGGERS')).map((row) => row.Trigger)
  const before = await names()
  await pool.query(
    `DROP TRIGGER ${before[1]}; CREATE TRIGGER ${before[1]} AFTER UPDATE ON items FOR EACH ROW BEGIN END`,
  )
  expect(await changeLogFinding(pool)).toMatchObject({ level: 'warning' })
  await (await following(pool)).set(1)
  const log = await openLog(pool)
  const inspection = await log.inspect()
  await log.maintain()
  expect([await names(), await log.inspect()]).toEqual([before, inspection])
})

it('mysqlChanges records only the chosen columns, of a table that is named with its database', async () => {
  const pool = await newDatabase()
  const { rows, set } = await following(pool, { columns: { 'test.items': ['id'] } }, 'test.items')
  await set(1)
  expect(rows).toEqual([{ id: 1 }, { id: 1 }])
  await expect(openLog(pool, { columns: { items: ['di'] } })).rejects.toThrow('id, n')
  await expect(openLog(pool, {}, 'mysql.user')).rejects.toThrow("pool's database")
})

it('with lower_case_table_names, a second start with the handler User changes nothing', async ({ skip }) => {
  const [{ version } = { version: '' }] = await select(newPool(), 'SELECT VERSION() AS version')
  skip(!version.includes('MariaDB'), 'MySQL fixes this setting when it creates its data')
  const lower = await MysqlServer.start({ args: ['--lower-case-table-names=1'] })
  const pool = lower.pool()
  onTestFinished(() => pool.end().finally(() => lower.stop()))
  await pool.query('CREATE TABLE User (id INT)')
  const log = await openLog(pool, {}, 'User')
  const position = await log.end()
  await openLog(pool, {}, 'User')
  await pool.query('INSERT INTO User VALUES (1)')
  expect((await log.read(position))?.changes).toEqual([{ table: 'User', row: { id: 1 } }])
})
