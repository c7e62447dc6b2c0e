// `fence.transaction` on a pool of mysql2/promise.
import type { Pool, PoolConnection, RowDataPacket } from 'mysql2/promise'
import { beforeAll, expect, expectTypeOf, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { defineFenceTransactionTests } from '../../../fence/transaction-cases.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite()
const fence = mysqlFence()
const fail = () => Promise.reject(new Error('the work has failed'))

beforeAll(async () => {
  await bench.sharedPool.query('CREATE TABLE register (name VARCHAR(80), value TEXT, KEY (name))')
})

defineFenceTransactionTests(() => ({
  transaction: (grant, work) =>
    fence.transaction(bench.sharedPool, grant, work && ((tx) => work((sql) => tx.query(sql)))) as Promise<never>,
  async valueOf(name) {
    const [rows] = await bench.sharedPool.query<RowDataPacket[]>('SELECT value FROM register WHERE name = ?', [name])
    return rows[0]?.value as string | undefined
  },
  ending: 'create table if not exists ending (id int)',
  shortIdleLimit: 'SET SESSION wait_timeout = 1',
  async lockWaits() {
    const [[row]] = await bench.sharedPool.query<RowDataPacket[]>(
      "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'",
    )
    return Number(row?.Value)
  },
}))

it('the server would end it after 30 s without a statement, and the setting ends with it', async () => {
  const pool = bench.createPool({ connectionLimit: 1 })
  const setting = 'SELECT @@SESSION.wait_timeout AS seconds'
  const before = (await pool.query<RowDataPacket[]>(setting))[0]
  const within = await fence.transaction(pool, makeGrant(uniqueName(), 'a'), (tx) => tx.query<RowDataPacket[]>(setting))
  expect(within[0]).toEqual([{ seconds: 30 }])
  expect((await pool.query<RowDataPacket[]>(setting))[0]).toEqual(before)
})

it('a write after a deadlock that the function caught is rolled back, because the fence has been unlocked', async () => {
  const [pool, other] = [bench.createPool({ connectionLimit: 1 }), await bench.sharedPool.getConnection()]
  const [key, name] = [uniqueName(), uniqueName()]
  await other.query('CREATE TABLE crossed (id INT PRIMARY KEY)')
  await other.query('INSERT INTO crossed VALUES (0)')
  await other.beginTransaction()
  // The server rolls back the transaction that has changed fewer rows.
  await other.query('INSERT INTO crossed VALUES ?', [Array.from({ length: 100 }, (_, i) => [i + 1])])
  const outcome = fence.transaction(pool, makeGrant(key, 'a', 1), async (tx) => {
    const lock = 'SELECT id FROM crossed WHERE id = ? FOR UPDATE'
    await tx.query(lock, [0])
    await Promise.all([other.query(lock, [0]), expect(tx.query(lock, [1])).rejects.toMatchObject({ errno: 1213 })])
    await other.rollback()
    other.release()
    await mysqlFence().transaction(bench.sharedPool, makeGrant(key, 'b', 2))
    await tx.query("INSERT INTO register VALUES (?, 'late')", [name])
  })
  await expect(outcome).rejects.toThrow('ended before its function returned')
  expect((await pool.query('SELECT value FROM register WHERE name = ?', [name]))[0]).toEqual([])
  expect((await pool.query('SELECT @@SESSION.autocommit AS autocommit'))[0]).toEqual([{ autocommit: 1 }])
})

it('admit takes a list of grants, and admit and whileHeld refuse a grant with a limit', async () => {
  const pool = bench.sharedPool
  const [a, b] = [makeGrant(uniqueName(), 'a', 2), makeGrant(uniqueName(), 'b', 2)]
  await fence.transaction(pool, makeGrant(uniqueName(), 'c'), async (tx) => {
    await fence.admit(tx, [b, a])
    for (const grant of [a, b]) await expect(fence.admit(tx, { ...grant, token: 1 })).rejects.toThrow(StaleTokenError)
    await expect(fence.admit(tx, [a, b], { resource: 'one' })).rejects.toThrow(/single grant/)
    const limited = { ...a, limit: 2 }
    await expect(fence.admit(tx, limited)).rejects.toThrow(/grant.limit/)
    await expect(fence.whileHeld(tx, limited)).rejects.toThrow(/grant.limit/)
  })
})

it('install and transaction accept a pool with callbacks, and the function gets a connection with promises', async () => {
  await fence.install(bench.sharedPool.pool)
  const [rows] = await fence.transaction(bench.sharedPool.pool, makeGrant(uniqueName(), 'a'), (tx) =>
    tx.query('SELECT 1 AS one'),
  )
  expect(rows).toEqual([{ one: 1 }])
})

it('the function receives the connection of the library, with its type', () => {
  const run = (pool: Pool) => fence.transaction(pool, makeGrant('k', 'a'), (tx) => tx)
  expectTypeOf<Awaited<ReturnType<typeof run>>>().toEqualTypeOf<PoolConnection>()
})

it('a statement that is cached for its connection works in later transactions, but not after a failed one', async () => {
  const [pool, grant, name] = [bench.createPool({ connectionLimit: 1 }), makeGrant(uniqueName(), 'a'), uniqueName()]
  const statements = new Map<number, Awaited<ReturnType<PoolConnection['prepare']>>>()
  async function insert(tx: PoolConnection, value: string) {
    const statement = statements.get(tx.threadId) ?? (await tx.prepare('INSERT INTO register VALUES (?, ?)'))
    statements.set(tx.threadId, statement)
    await statement.execute([name, value])
  }
  for (const value of ['a', 'b']) await fence.transaction(pool, grant, (tx) => insert(tx, value))
  await expect(fence.transaction(pool, grant, (tx) => insert(tx, 'undone').then(fail))).rejects.toThrow('failed')
  await expect([...statements.values()][0]?.execute([name, 'late'])).rejects.toThrow('closed')
  await fence.transaction(pool, grant, (tx) => insert(tx, 'c'))
  await insert(await pool.getConnection(), 'd')
  const [rows] = await bench.sharedPool.query<RowDataPacket[]>('SELECT value FROM register WHERE name = ?', [name])
  expect([rows.map(({ value }) => value).sort(), statements.size]).toEqual([['a', 'b', 'c', 'd'], 2])
})

it('prepared statements can be closed after their transaction has failed', async () => {
  const statements: { close(): Promise<void> }[] = []
  const failing = fence.transaction(bench.sharedPool, makeGrant(uniqueName(), 'a'), async (tx) => {
    statements.push(await tx.prepare('SELECT 1'), await tx.prepare('SELECT 2'))
    await fail()
  })
  await expect(failing).rejects.toThrow('failed')
  for (const statement of statements) await statement.close()
})

it('a late prepare is rejected, and a failed transaction that has used only execute keeps its connection', async () => {
  const [pool, grant] = [bench.createPool({ connectionLimit: 1 }), makeGrant(uniqueName(), 'a')]
  const ended = await fence.transaction(pool, grant, (tx) => tx)
  await expect(ended.prepare('SELECT 1')).rejects.toThrow('the fenced transaction has ended')
  await expect(fence.transaction(pool, grant, (tx) => tx.execute('SELECT 1').then(fail))).rejects.toThrow('failed')
  expect(await fence.transaction(pool, grant, (tx) => tx.threadId)).toBe(ended.threadId)
})

it("onceInTransaction, admit and whileHeld leave the application's LAST_INSERT_ID() unchanged", async () => {
  const [key, records] = [uniqueName(), mysqlRecords(bench.sharedPool)]
  const grant = makeGrant(key, 'a', await acquireOrThrow(bench.createStore(), key, 'a'))
  await records.install()
  const [rows] = await fence.transaction(bench.sharedPool, makeGrant(uniqueName(), 'a'), async (tx) => {
    await tx.query('SELECT LAST_INSERT_ID(7)')
    await fence.admit(tx, grant)
    await fence.whileHeld(tx, grant)
    for (const _ of ['runs', 'replays']) await onceInTransaction(tx, records, { key, fingerprint: 'f' }, () => 1)
    return tx.query('SELECT LAST_INSERT_ID() AS id')
  })
  await records.close()
  expect(rows).toEqual([{ id: 7 }])
})
