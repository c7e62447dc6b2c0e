// Every feature reaches MySQL through one driver: connections return without a transaction, and every wait has a limit.
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { describe, expect, it, vi } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { once } from '../../../../src/idempotency/index.js'
import { mysqlChanges, mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, expectRejection, MysqlFixture, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite()

async function isInTransaction(pool: Pool): Promise<boolean> {
  const [header] = await pool.query('DO 0')
  return ((header as { serverStatus: number }).serverStatus & 1) === 1
}

describe('the MySQL driver', () => {
  it('leaves no transaction open after a replay or a failed statement, on a session without autocommit', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const table = uniqueName('records')
    const records = mysqlRecords(pool, { table })
    await records.install()
    await pool.query('SET autocommit = 0, innodb_lock_wait_timeout = 1')
    const pay = () => once(records, { key: 'order', fingerprint: 'same' }, () => 'paid')
    await pay()
    await pay()
    expect(await isInTransaction(pool)).toBe(false)

    const blocker = await bench.sharedPool.getConnection()
    await blocker.query('START TRANSACTION')
    await blocker.query(`SELECT 1 FROM ${table} FOR UPDATE`)
    const blocked = records.begin({ ...makeBeginRequest(), key: 'order' }, { timeoutMs: 60_000 })
    await pool.query('DO 0') // gets the connection after the first lock timeout
    expect(await isInTransaction(pool)).toBe(false)
    await blocker.rollback()
    blocker.release()
    await blocked
  })

  it('leaves no transaction open and no setting changed after a lock timeout in a procedure', async () => {
    const [pool, table] = [bench.createPool({ connectionLimit: 1 }), uniqueName('leases')]
    const store = bench.createStore({ table }, pool)
    await acquireOrThrow(store, 'invoices', 'a')
    await store.release(makeGrant('invoices', 'a'))
    await acquireOrThrow(store, 'orders', 'a')
    const session = async () => [
      await isInTransaction(pool),
      (await pool.query('SELECT @@innodb_lock_wait_timeout'))[0],
    ]
    const before = await session()

    // This locks the gap into which the next token of `invoices` goes.
    const blocker = await bench.sharedPool.getConnection()
    await blocker.query('START TRANSACTION')
    await blocker.query(`SELECT token FROM ${table} FORCE INDEX (by_token) WHERE lease_key > 'j' LOCK IN SHARE MODE`)
    const blocked = store.acquire(makeAcquireRequest('invoices', 'b'), { timeoutMs: 60_000 })
    const isRunning = "SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'UPDATE%' AND COMMAND <> 'Sleep'"
    await waitUntil('a wait', async () => (await bench.sharedPool.query<RowDataPacket[]>(isRunning))[0].length)
    expect(await session()).toEqual(before)
    await blocker.rollback()
    blocker.release()
    expect(await blocked).toMatchObject({ is: 'granted' })
  })

  it('at READ COMMITTED, whileHeld does not delay the neighbouring keys', async () => {
    const table = uniqueName('leases')
    const store = bench.createStore({ table })
    const grant = makeGrant('orders', 'a', await acquireOrThrow(store, 'orders', 'a'))
    const tx = await bench.sharedPool.getConnection()
    await tx.query('SET TRANSACTION ISOLATION LEVEL READ COMMITTED')
    await tx.beginTransaction()
    await mysqlFence({ leases: { table } }).whileHeld(tx, grant)
    for (const key of ['invoices', 'payments']) await acquireOrThrow(store, key, 'b')
    await tx.rollback()
    tx.release()
  })

  it('never commits a transaction that the application left open on a connection of the pool', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const records = mysqlRecords(pool, { table: uniqueName('records') })
    await records.install()
    await pool.query('CREATE TABLE abandoned (n INT)')
    await pool.query('START TRANSACTION')
    await pool.query('INSERT INTO abandoned VALUES (1)')
    await expect(records.inspect('order')).rejects.toThrow(/returned to the pool with an open transaction/)
    expect(await once(records, { key: 'order', fingerprint: 'same' }, () => 'paid')).toBe('paid')
    expect((await bench.sharedPool.query<RowDataPacket[]>('SELECT * FROM abandoned'))[0]).toEqual([])
  })

  it('stops waiting for a connection for the change log when the pool stays exhausted', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const taken = await pool.getConnection()
    const setTimer = systemClock.setTimer.bind(systemClock)
    const hurried = vi.spyOn(systemClock, 'setTimer').mockImplementation((_ms, fire) => setTimer(1, fire))
    const source = mysqlChanges(pool) as unknown as { open(tables: string[]): Promise<unknown> }
    const opening = expectRejection(source.open(['users']))
    hurried.mockRestore()
    expect(await opening).toMatchObject({ outcome: 'none', message: expect.stringMatching(/no free connection/) })
    taken.release()
  })
})
