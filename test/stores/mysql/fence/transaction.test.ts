// Tests `fence.transaction` on a pool of mysql2/promise: first the tests shared with Postgres, and then what is
// specific to MySQL, such as session settings, deadlocks and prepared statements.
import type { Pool, PoolConnection, RowDataPacket } from 'mysql2/promise'
import { beforeAll, expect, expectTypeOf, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { defineFenceTransactionTests } from '../../../fence/transaction-cases.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const ER_LOCK_DEADLOCK = 1213

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()
const fail = () => Promise.reject(new Error('the work has failed'))

beforeAll(async () => {
  await fixture.sharedPool.query('CREATE TABLE register (name VARCHAR(80), value TEXT, KEY (name))')
})

defineFenceTransactionTests(() => ({
  transaction: (grant, work) =>
    fence.transaction(fixture.sharedPool, grant, work && ((tx) => work((sql) => tx.query(sql)))) as Promise<never>,
  async valueOf(name) {
    const [rows] = await fixture.sharedPool.query<RowDataPacket[]>('SELECT value FROM register WHERE name = ?', [name])
    return rows[0]?.value as string | undefined
  },
  ending: 'create table if not exists ending (id int)',
  shortIdleLimit: 'SET SESSION wait_timeout = 1',
  async lockWaits() {
    const [[row]] = await fixture.sharedPool.query<RowDataPacket[]>(
      "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'",
    )
    return Number(row?.Value)
  },
}))

it('wait_timeout is 30 s inside a fenced transaction, and is restored afterwards', async () => {
  const pool = fixture.createPool({ connectionLimit: 1 })
  const waitTimeoutSql = 'SELECT @@SESSION.wait_timeout AS seconds'
  const [rowsBefore] = await pool.query<RowDataPacket[]>(waitTimeoutSql)

  const [rowsInside] = await fence.transaction(pool, makeGrant(uniqueName(), 'a'), (tx) =>
    tx.query<RowDataPacket[]>(waitTimeoutSql),
  )

  expect(rowsInside).toEqual([{ seconds: 30 }])
  expect((await pool.query<RowDataPacket[]>(waitTimeoutSql))[0]).toEqual(rowsBefore)
})

it('if the function catches a deadlock, which unlocks the fence, its later write is rolled back', async () => {
  const pool = fixture.createPool({ connectionLimit: 1 })
  const rivalTx = await fixture.sharedPool.getConnection()
  const key = uniqueName()
  const name = uniqueName()
  await rivalTx.query('CREATE TABLE crossed (id INT PRIMARY KEY)')
  await rivalTx.query('INSERT INTO crossed VALUES (0)')

  // The rival locks rows 1 to 100. In a deadlock, the server rolls back the transaction that has changed fewer rows,
  // which will be the fenced one.
  await rivalTx.beginTransaction()
  await rivalTx.query('INSERT INTO crossed VALUES ?', [Array.from({ length: 100 }, (_, i) => [i + 1])])

  const transaction = fence.transaction(pool, makeGrant(key, 'a', 1), async (tx) => {
    // The fenced transaction locks row 0, and then each transaction requests a row that the other has locked.
    const lockSql = 'SELECT id FROM crossed WHERE id = ? FOR UPDATE'
    await tx.query(lockSql, [0])
    await Promise.all([
      rivalTx.query(lockSql, [0]),
      expect(tx.query(lockSql, [1])).rejects.toMatchObject({ errno: ER_LOCK_DEADLOCK }),
    ])
    await rivalTx.rollback()
    rivalTx.release()

    // The rollback has unlocked the fence, so a newer holder is admitted before the old one writes.
    await mysqlFence().transaction(fixture.sharedPool, makeGrant(key, 'b', 2))
    await tx.query("INSERT INTO register VALUES (?, 'late')", [name])
  })

  await expect(transaction).rejects.toThrow('ended before its function returned')
  expect((await pool.query('SELECT value FROM register WHERE name = ?', [name]))[0]).toEqual([])
  expect((await pool.query('SELECT @@SESSION.autocommit AS autocommit'))[0]).toEqual([{ autocommit: 1 }])
})

it("admit accepts a list of grants, and admit and whileHeld reject a semaphore's grant", async () => {
  const pool = fixture.sharedPool
  const firstGrant = makeGrant(uniqueName(), 'a', 2)
  const secondGrant = makeGrant(uniqueName(), 'b', 2)

  await fence.transaction(pool, makeGrant(uniqueName(), 'c'), async (tx) => {
    await fence.admit(tx, [secondGrant, firstGrant])
    for (const grant of [firstGrant, secondGrant])
      await expect(fence.admit(tx, { ...grant, token: 1 })).rejects.toThrow(StaleTokenError)

    await expect(fence.admit(tx, [firstGrant, secondGrant], { resource: 'one' })).rejects.toThrow(/single grant/)

    const semaphoreGrant = { ...firstGrant, limit: 2 }
    await expect(fence.admit(tx, semaphoreGrant)).rejects.toThrow(/grant.limit/)
    await expect(fence.whileHeld(tx, semaphoreGrant)).rejects.toThrow(/grant.limit/)
  })
})

it('install and transaction accept a callback pool, and the function gets a promise connection', async () => {
  const callbackPool = fixture.sharedPool.pool

  await fence.install(callbackPool)
  const [rows] = await fence.transaction(callbackPool, makeGrant(uniqueName(), 'a'), (tx) =>
    tx.query('SELECT 1 AS one'),
  )

  expect(rows).toEqual([{ one: 1 }])
})

it("the function's argument has mysql2's PoolConnection type", () => {
  const run = (pool: Pool) => fence.transaction(pool, makeGrant('k', 'a'), (tx) => tx)

  expectTypeOf<Awaited<ReturnType<typeof run>>>().toEqualTypeOf<PoolConnection>()
})

it('a cached prepared statement works in later transactions, but not after a failed one', async () => {
  const pool = fixture.createPool({ connectionLimit: 1 })
  const grant = makeGrant(uniqueName(), 'a')
  const name = uniqueName()
  const statementsByThread = new Map<number, Awaited<ReturnType<PoolConnection['prepare']>>>()
  async function insert(tx: PoolConnection, value: string) {
    const statement = statementsByThread.get(tx.threadId) ?? (await tx.prepare('INSERT INTO register VALUES (?, ?)'))
    statementsByThread.set(tx.threadId, statement)
    await statement.execute([name, value])
  }

  for (const value of ['a', 'b']) await fence.transaction(pool, grant, (tx) => insert(tx, value))

  // The failure closes the connection, so that its statement cannot write outside the transaction.
  await expect(fence.transaction(pool, grant, (tx) => insert(tx, 'undone').then(fail))).rejects.toThrow('failed')
  await expect([...statementsByThread.values()][0]?.execute([name, 'late'])).rejects.toThrow('closed')

  // The pool's next connection prepares the statement again, and can also use it without the fence.
  await fence.transaction(pool, grant, (tx) => insert(tx, 'c'))
  await insert(await pool.getConnection(), 'd')

  const [rows] = await fixture.sharedPool.query<RowDataPacket[]>('SELECT value FROM register WHERE name = ?', [name])
  expect(rows.map(({ value }) => value).sort()).toEqual(['a', 'b', 'c', 'd'])
  expect(statementsByThread.size).toBe(2)
})

it('prepared statements can be closed after their transaction has failed', async () => {
  const statements: { close(): Promise<void> }[] = []
  const failing = fence.transaction(fixture.sharedPool, makeGrant(uniqueName(), 'a'), async (tx) => {
    statements.push(await tx.prepare('SELECT 1'), await tx.prepare('SELECT 2'))
    await fail()
  })
  await expect(failing).rejects.toThrow('failed')

  for (const statement of statements) await statement.close()
})

it('prepare rejects after the transaction, and a failed transaction that used only execute keeps its connection', async () => {
  const pool = fixture.createPool({ connectionLimit: 1 })
  const grant = makeGrant(uniqueName(), 'a')

  const endedTx = await fence.transaction(pool, grant, (tx) => tx)
  await expect(endedTx.prepare('SELECT 1')).rejects.toThrow('the fenced transaction has ended')

  await expect(fence.transaction(pool, grant, (tx) => tx.execute('SELECT 1').then(fail))).rejects.toThrow('failed')
  expect(await fence.transaction(pool, grant, (tx) => tx.threadId)).toBe(endedTx.threadId)
})

it("onceInTransaction, admit and whileHeld leave the application's LAST_INSERT_ID() unchanged", async () => {
  const key = uniqueName()
  const records = mysqlRecords(fixture.sharedPool)
  const grant = makeGrant(key, 'a', await acquireOrThrow(fixture.createStore(), key, 'a'))
  await records.install()

  const [rows] = await fence.transaction(fixture.sharedPool, makeGrant(uniqueName(), 'a'), async (tx) => {
    await tx.query('SELECT LAST_INSERT_ID(7)') // With an argument, the function sets the value.
    await fence.admit(tx, grant)
    await fence.whileHeld(tx, grant)
    for (const _ of ['runs', 'replays']) await onceInTransaction(tx, records, { key, fingerprint: 'f' }, () => 1)
    return tx.query('SELECT LAST_INSERT_ID() AS id')
  })
  await records.close()

  expect(rows).toEqual([{ id: 7 }])
})
