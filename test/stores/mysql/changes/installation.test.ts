// Migrations and changes of accounts can break the triggers and tables of a change log in MySQL. The application's
// writes must still succeed, and a follower (a cache that follows the log) must notice if it has missed changes.
//
// Triggers write to the inbox, `holdfast_changes`, and followers move the changes to `holdfast_changes_log`. A follower
// repairs the tables and triggers when it opens the log, and periodically in `log.maintain()`.
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { changeLogFinding } from '../../../../src/cli/stores/mysql/doctor-changes.js'
import { systemClock } from '../../../../src/core/clock.js'
import { WINDOW_MS } from '../../../../src/core/warnings.js'
import { type MysqlChangesOptions, mysqlChanges } from '../../../../src/stores/mysql/index.js'
import { openCacheWithRepairControl } from '../../../cache/follow/helpers.js'
import { NO_EXPIRY } from '../../../cache/patterns/fixture.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
import { MysqlServer } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'

let server: MysqlServer
beforeAll(async () => {
  // With a binary log, a user without SUPER may create triggers only while `log_bin_trust_function_creators` is on.
  server = await MysqlServer.start({ args: ['--log-bin=binlog', '--server-id=1'] })
})
afterAll(() => server.stop())

function createPool(user = 'root') {
  const pool = server.pool({ user, multipleStatements: true })
  onTestFinished(() => pool.end())
  return pool
}

/** Recreates the database with one item, whose `n` is 0. Returns a pool that connects as root. */
async function resetDatabase() {
  const pool = createPool()
  await pool.query(`DROP DATABASE test; CREATE DATABASE test; USE test; SET GLOBAL log_bin_trust_function_creators = 1;
    CREATE TABLE items (id INT PRIMARY KEY, n INT, digest CHAR(8), flag TINYINT); INSERT INTO items VALUES (1, 0, 'ff80c3fe', 1)`)
  return pool
}

/** Creates a user with all privileges on the database but no global ones, and returns a pool for that user. */
async function createUserPool(admin: Pool, user: string) {
  await admin.query(`CREATE USER ${user}@'127.0.0.1'; GRANT ALL ON test.* TO ${user}@'127.0.0.1'`)
  return createPool(user)
}

const queryRows = async (pool: Pool, sql: string) => (await pool.query<RowDataPacket[]>(sql))[0]
const openLog = (pool: Pool, options: MysqlChangesOptions = {}, table = 'items') =>
  (mysqlChanges(pool, options) as ChangeSourceBackend).open([table])

/** Starts a cache that follows the table, and loads the item's `n`. The entry never expires by itself. */
async function startFollower(pool: Pool, options: MysqlChangesOptions = {}, table = 'items') {
  const cache = openCacheWithRepairControl()
  const load = async () => (await queryRows(pool, 'SELECT n FROM items'))[0]?.n
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  const changedRows: ChangedRow[] = []
  await cache.follow(mysqlChanges(pool, options), {
    [table]: (row) => changedRows.push(row) && items.invalidate(row.id),
  })
  await items.get(1)

  const waitForCachedValue = (n: number) => waitUntil(`the item is ${n}`, async () => (await items.get(1)) === n)
  const updateAndWaitForCache = (n: number) => pool.query(`UPDATE items SET n = ${n}`).then(() => waitForCachedValue(n))
  return { cache, changedRows, waitForCachedValue, updateAndWaitForCache }
}

// Each migration also changes `n` to 1, in a way that the existing triggers cannot record.
it.each([
  'ALTER TABLE items MODIFY digest VARBINARY(8); UPDATE items SET n = 1, digest = UNHEX(digest)',
  'ALTER TABLE items MODIFY flag BIT(1); UPDATE items SET n = 1',
  'ALTER TABLE items DROP n; ALTER TABLE items ADD n BIGINT DEFAULT 1',
  'CREATE TABLE other LIKE items; INSERT INTO other (id, n) VALUES (1, 1); RENAME TABLE items TO old, other TO items',
])('a MySQL follower clears its cache, reports changes-lost and keeps following after "%s"', async (migration) => {
  const pool = await resetDatabase()
  const { cache, waitForCachedValue, updateAndWaitForCache } = await startFollower(pool)

  await pool.query(migration)
  cache.skipToRepair()

  await waitForCachedValue(1)
  await waitUntil('the report', () => cache.eventTypes().includes('changes-lost'))
  await updateAndWaitForCache(2)
  expect(cache.eventTypes()).not.toContain('follow-failed')
})

// A TRUNCATE is detected by the inbox's AUTO_INCREMENT value, which SHOW CREATE TABLE omits in some SQL modes.
it.each(['', 'ANSI'])(
  'with sql_mode "%s", each TRUNCATE of the MySQL inbox is reported to all followers, and a repair alone is not',
  async (sqlMode) => {
    const admin = await resetDatabase()
    const pool = createPool()
    pool.pool.on('connection', (connection) => connection.query(`SET sql_mode = '${sqlMode}'`))
    const logs = [await openLog(pool), await openLog(pool)] as const

    /** Runs `sql` and a repair, and returns the losses that each of the two followers then reads. */
    const readLossesAfter = async (sql: string) => {
      const position = await logs[0].end()
      await admin.query(sql)
      await logs[0].maintain()

      const losses = []
      for (const log of logs) losses.push((await log.read(position))?.changes.map(({ lost }) => String(lost)))
      return losses
    }
    const oneLossEach = logs.map(() => [expect.stringContaining('was truncated')])

    expect(await readLossesAfter('DO 0')).toEqual([[], []])
    expect(await readLossesAfter('UPDATE items SET n = 1; TRUNCATE holdfast_changes')).toEqual(oneLossEach)
    expect(await readLossesAfter('TRUNCATE holdfast_changes; UPDATE items SET n = 2')).toEqual(oneLossEach)
    expect(await readLossesAfter('OPTIMIZE TABLE holdfast_changes')).toEqual([[], []])
  },
)

it.each([
  'DROP TABLE holdfast_changes_log',
  'TRUNCATE holdfast_changes_log',
  'TRUNCATE holdfast_changes',
  "INSERT INTO holdfast_changes_log VALUES (2, 1, '[]'), (3, 2, '[]')", // expired batches, which need pruning
])('after "%s", an uncommitted write does not block the repair and pruning of a MySQL change log', async (sql) => {
  captureWarnings()
  const pool = await resetDatabase()
  const log = await openLog(pool)
  await log.end()
  await pool.query(sql)

  // The writer commits only after maintenance has finished, so maintenance cannot wait for its locks.
  const writer = await pool.getConnection()
  onTestFinished(() => writer.destroy())
  await writer.query('BEGIN; UPDATE items SET n = 1')
  await log.maintain()
  await writer.query('COMMIT')

  // The log records changes again.
  const position = await log.end()
  await pool.query('DELETE FROM items')
  expect((await log.read(position))?.changes).toContainEqual({ table: 'items', row: expect.objectContaining({ n: 1 }) })
})

it.each(['triggers', 'inbox'])(
  'writes in MySQL succeed while the creation of the %s waits for an open transaction',
  async (missingPart) => {
    captureWarnings()
    const pool = await resetDatabase()
    if (missingPart === 'inbox') await openLog(pool).then(() => pool.query('DROP TABLE holdfast_changes'))

    const openTx = await pool.getConnection()
    onTestFinished(() => openTx.destroy())
    await openTx.query('BEGIN; UPDATE items SET n = 1 WHERE id = 1')
    const openingLog = openLog(pool)
    const isWaitingForLock = async () =>
      (await queryRows(pool, 'SHOW PROCESSLIST')).some(({ State }) => /metadata lock/.test(State))
    await waitUntil('the installation waits', isWaitingForLock)

    // This write queues behind the waiting CREATE, and would fail after 4 s. Each attempt to CREATE gives up after 1 s.
    await pool.query('SET lock_wait_timeout = 4; INSERT INTO items (id) VALUES (2)')
    await openTx.query('COMMIT')

    const log = await openingLog
    expect(await log.inspect()).toMatchObject({ isBlind: false }) // all changes are recorded
  },
)

it('a MySQL user with privileges only on the followed table can write to it, but cannot read the log', async () => {
  const admin = await resetDatabase()
  const { waitForCachedValue } = await startFollower(admin)
  await admin.query("CREATE USER clerk@'127.0.0.1'; GRANT SELECT (id), UPDATE ON test.items TO clerk@'127.0.0.1'")
  const clerk = createPool('clerk')

  await clerk.query('UPDATE items SET n = 1')

  await waitForCachedValue(1)
  for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
    await expect(clerk.query(`SELECT 1 FROM ${table}`)).rejects.toThrow('denied')
  }
})

it('if a handler reads a MEDIUMTEXT column, which triggers do not record, changes-lost names the column', async () => {
  const pool = await resetDatabase()
  await pool.query('ALTER TABLE items ADD body MEDIUMTEXT')
  const cache = openCacheWithRepairControl()
  await cache.follow(mysqlChanges(pool), { items: (row) => row.body.length })

  await pool.query("UPDATE items SET body = 'text'")

  expect(await waitUntil('the event', () => cache.events[0])).toMatchObject({
    type: 'changes-lost',
    cause: { message: expect.stringContaining('column body,') },
  })
})

it('a record that is not JSON is reported as changes-lost, and later changes still reach the cache', async () => {
  const pool = await resetDatabase()
  const { cache, updateAndWaitForCache } = await startFollower(pool)

  await pool.query(`INSERT INTO holdfast_changes (at_us, record) VALUES (1, '["items", {"flag": }]')`)
  await updateAndWaitForCache(1)

  expect(cache.eventTypes()).toEqual(['changes-lost'])
})

// A trigger runs as its definer, the account that created it. If that account is dropped, writes to the table fail.
it('doctor names the dropped definer of the triggers, and the next follower replaces them', async () => {
  const admin = await resetDatabase()
  expect(await changeLogFinding(admin)).toBeUndefined()
  await openLog(await createUserPool(admin, 'spring'))
  expect(await changeLogFinding(admin)).toMatchObject({ level: 'ok' })

  await admin.query("DROP USER spring@'127.0.0.1'")
  const newUserPool = await createUserPool(admin, 'autumn')

  expect(await changeLogFinding(admin)).toMatchObject({ level: 'problem', read: expect.stringContaining('spring@') })
  // The new user may not list accounts, and so cannot tell whether the definer exists.
  expect(await changeLogFinding(newUserPool)).toMatchObject({ level: 'note' })

  const follower = await startFollower(newUserPool)
  await follower.updateAndWaitForCache(1)
})

it("a running follower that may list accounts replaces another user's triggers only once that user is dropped", async () => {
  const admin = await resetDatabase()
  await openLog(await createUserPool(admin, 'retired'))
  const log = await openLog(admin)
  expect((await queryRows(admin, 'SHOW TRIGGERS'))[0]?.Definer).toBe('retired@127.0.0.1')

  await admin.query("DROP USER retired@'127.0.0.1'")
  await log.maintain()

  // This write would fail if the triggers still had the dropped definer.
  await admin.query('UPDATE items SET n = 1')
})

it('with a binary log, a user who may not replace outdated triggers keeps using them, and gets a warning', async () => {
  const warnings = captureWarnings(hasNoEvent)
  const admin = await resetDatabase()
  await openLog(admin)
  await admin.query('SET GLOBAL log_bin_trust_function_creators = 0; ALTER TABLE items ADD city TEXT')

  const follower = await startFollower(await createUserPool(admin, 'ordinary'))
  await follower.updateAndWaitForCache(1)

  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_TRIGGERS_OUTDATED: .*:\nDELIMITER.*CREATE TRIGGER/s)])
})

it('the warning about outdated triggers is not repeated when a later repair fails again', async () => {
  const warnings = captureWarnings(hasNoEvent)
  const admin = await resetDatabase()
  // Warnings are rate-limited per table, so this test has its own.
  await admin.query('CREATE TABLE people (id INT)')
  await openLog(admin, {}, 'people')
  await admin.query('SET GLOBAL log_bin_trust_function_creators = 0; ALTER TABLE people ADD city TEXT')
  const log = await openLog(await createUserPool(admin, 'unprivileged'), {}, 'people')

  // Skips past the rate limit, which would otherwise hide a second warning.
  const readMonoMs = systemClock.monoMs.bind(systemClock)
  const clockSpy = vi.spyOn(systemClock, 'monoMs').mockImplementation(() => readMonoMs() + WINDOW_MS)
  onTestFinished(() => clockSpy.mockRestore())
  await log.maintain()

  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_TRIGGERS_OUTDATED: .*people/)])
})

it('with a binary log, a user who may not create the first triggers gets the SQL for an administrator', async () => {
  const admin = await resetDatabase()
  await admin.query('SET GLOBAL log_bin_trust_function_creators = 0')
  const userPool = await createUserPool(admin, 'first')

  await expect(openLog(userPool)).rejects.toThrow(/as an administrator.*CREATE TRIGGER/s)
})

it('if a followed MySQL table was dropped, maintenance fails with an error that names it', async () => {
  const pool = await resetDatabase()
  const log = await openLog(pool)

  await pool.query('DROP TABLE items')

  await expect(log.maintain()).rejects.toThrow(/must be an existing table.*items/)
})

it('MySQL triggers of the first version are replaced under the same names, and current ones are left alone', async () => {
  const pool = await resetDatabase()
  await openLog(pool)
  const readTriggerNames = async () => (await queryRows(pool, 'SHOW TRIGGERS')).map((row) => row.Trigger)
  const originalNames = await readTriggerNames()

  // A trigger whose BEGIN has no label counts as the first version.
  const updateTrigger = originalNames[1]
  await pool.query(
    `DROP TRIGGER ${updateTrigger}; CREATE TRIGGER ${updateTrigger} AFTER UPDATE ON items FOR EACH ROW BEGIN END`,
  )
  expect(await changeLogFinding(pool)).toMatchObject({ level: 'warning' })

  // The empty trigger records nothing, so the update arrives only if the follower has replaced it.
  const follower = await startFollower(pool)
  await follower.updateAndWaitForCache(1)

  // An inspection includes a hash of the triggers' creation times.
  const log = await openLog(pool)
  const inspectionBefore = await log.inspect()
  await log.maintain()
  expect(await readTriggerNames()).toEqual(originalNames)
  expect(await log.inspect()).toEqual(inspectionBefore)
})

it('mysqlChanges records only the chosen columns of a qualified table, and rejects other columns and databases', async () => {
  const pool = await resetDatabase()
  const follower = await startFollower(pool, { columns: { 'test.items': ['id'] } }, 'test.items')

  await follower.updateAndWaitForCache(1)
  expect(follower.changedRows).toEqual([{ id: 1 }, { id: 1 }]) // the old and the new row

  // The error for a misspelled column lists the existing columns.
  await expect(openLog(pool, { columns: { items: ['di'] } })).rejects.toThrow('id, n')
  await expect(openLog(pool, {}, 'mysql.user')).rejects.toThrow("pool's database")
})

it('if two releases want different columns, a repair settles on triggers that record both lists', async () => {
  const pool = await resetDatabase()
  await pool.query('ALTER TABLE items ADD `größe``s` INT DEFAULT 7')
  const oldRelease = await openLog(pool, { columns: { items: ['n'] } })
  const newRelease = await openLog(pool, { columns: { items: ['id', 'größe`s'] } })
  expect((await oldRelease.inspect()).isBlind).toBe(true)

  // The first repair extends the triggers, and later ones must leave them alone.
  await oldRelease.maintain()
  const afterFirstRepair = await oldRelease.inspect()
  await newRelease.maintain()
  await oldRelease.maintain()

  expect(await newRelease.inspect()).toEqual(afterFirstRepair)
  expect(afterFirstRepair.isBlind).toBe(false)

  await pool.query("INSERT INTO items (id, n, digest) VALUES (9, 1, 'secret')")
  const [lastChange] = await queryRows(pool, 'SELECT record FROM holdfast_changes ORDER BY id DESC LIMIT 1')
  expect(JSON.parse(String(lastChange?.record))).toEqual(['items', { id: 9, n: 1, 'größe`s': 7 }])
})

it('with lower_case_table_names, a second follower of the table "User" keeps its triggers', async ({ skip }) => {
  const [{ version } = { version: '' }] = await queryRows(createPool(), 'SELECT VERSION() AS version')
  skip(!version.includes('MariaDB'), 'MySQL fixes this setting when it creates its data')

  // This server stores the table's name as `user`.
  const lowerCaseServer = await MysqlServer.start({ args: ['--lower-case-table-names=1'] })
  const pool = lowerCaseServer.pool()
  onTestFinished(() => pool.end().finally(() => lowerCaseServer.stop()))
  await pool.query('CREATE TABLE User (id INT)')
  const log = await openLog(pool, {}, 'User')
  const position = await log.end()

  await openLog(pool, {}, 'User')
  await pool.query('INSERT INTO User VALUES (1)')

  // Replacing the triggers would have added a change with a null row.
  expect((await log.read(position))?.changes).toEqual([{ table: 'User', row: { id: 1 } }])
})
