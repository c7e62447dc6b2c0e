// What a check sends to the server, and that its marks and its inspection of other connections cannot make it fail.
import type { Pool, PoolConnection, RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type FenceEvent, IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import { type MysqlFenceConnection, mysqlFence } from '../../../../src/stores/mysql/index.js'
import { interceptMethod } from '../../../fence/prune-cases.js'
import { isMysql } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'
import { MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite({ args: ['--innodb-lock-wait-timeout=300'] })

/** A fence with its own table. Its waiters end a marked transaction as soon as they have seen it idle. */
async function scene() {
  const [table, events] = [uniqueName('fence'), [] as FenceEvent[]]
  const options = { table, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 1 }
  const fence = mysqlFence(options)
  await fence.install(bench.sharedPool)
  const leftMarks = async () =>
    (await bench.sharedPool.query<RowDataPacket[]>(`SELECT 1 FROM ${table} WHERE token = 0`))[0].length
  return { table, events, fence, leftMarks }
}

const grant = (token: number, key = 'prices') => makeGrant(key, `claim ${token}`, token)

async function begin(...settings: string[]): Promise<PoolConnection> {
  const tx = await bench.sharedPool.getConnection()
  for (const sql of [...settings, 'BEGIN']) await tx.query(sql)
  return tx
}

/** By how much `work` raises a status variable of the connection, or of a pool's only connection. */
async function growthOf(name: string, db: Pool | PoolConnection, work: () => Promise<unknown>): Promise<number> {
  const read = async () => Number((await db.query<RowDataPacket[]>('SHOW SESSION STATUS LIKE ?', [name]))[0][0]?.Value)
  const before = await read()
  await work()
  return (await read()) - before
}

/** A connection on which the server answers each statement that matches with the error `errno`. */
function failing(tx: PoolConnection, pattern: RegExp, errno = 1644) {
  const connection = {
    failures: 0,
    query(sql: string, values?: Parameters<MysqlFenceConnection['query']>[1]) {
      if (!pattern.test(sql)) return tx.query(sql, values)
      connection.failures++
      return tx.query(`SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = ${errno}`)
    },
  }
  return connection
}

describe('without contention', () => {
  // MySQL has no SET STATEMENT, so it takes two statements to limit a lock wait.
  const LIMITING = isMysql ? 2 : 0

  it.each([
    ['a new token', grant(3), 5, 8],
    ['a repeated token', grant(2), 5, 8],
    ['a new key', grant(3, 'other'), 6, 9],
  ])('admit and transaction send a fixed number of statements for %s', async (_, asked, byAdmit, byTransaction) => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const sent = async (db: Pool | PoolConnection, work: () => Promise<unknown>) =>
      (await growthOf('Questions', db, work)) - 1 - LIMITING
    const { fence } = await scene()
    await fence.transaction(pool, grant(2))
    const tx = await begin()
    expect(await sent(tx, () => fence.admit(tx, asked))).toBe(byAdmit)
    await tx.rollback()
    expect(await sent(pool, () => fence.transaction(pool, asked))).toBe(byTransaction)
  })

  it('fence.transaction sets no marks, even if its function calls admit, and a later admit sets them', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const { fence } = await scene()
    const nested = () => fence.transaction(pool, grant(1), (tx) => fence.admit(tx, grant(1)))
    expect(await growthOf('Handler_delete', pool, nested)).toBe(0)
    const tx = await pool.getConnection()
    await tx.beginTransaction()
    expect(await growthOf('Handler_delete', tx, () => fence.admit(tx, grant(1)))).toBe(9)
  })

  it('with sql_safe_updates, admit sets its marks, leaves no rows, and rejects a stale token', async () => {
    const { fence, leftMarks } = await scene()
    const tx = await begin('SET sql_safe_updates = 1')
    expect(await growthOf('Handler_delete', tx, () => fence.admit(tx, grant(7)))).toBe(9)
    await expect(fence.admit(tx, grant(6))).rejects.toBeInstanceOf(StaleTokenError)
    await tx.commit()
    expect(await leftMarks()).toBe(0)
  })

  it.each([
    ['INSERT', 'NEW', 0],
    ['DELETE', 'OLD', 9],
  ])('admit goes on without marks if a trigger rejects their %s', async (verb, row, left) => {
    const { fence, table, leftMarks } = await scene()
    await bench.sharedPool.query(`CREATE TRIGGER ${table} BEFORE ${verb} ON ${table} FOR EACH ROW
      IF ${row}.token = 0 THEN SIGNAL SQLSTATE '45000'; END IF`)
    const tx = await begin()
    for (const key of ['first', 'second']) await fence.admit(tx, grant(7, key))
    await expect(fence.admit(tx, grant(6, 'first'))).rejects.toBeInstanceOf(StaleTokenError)
    await tx.commit()
    expect(await leftMarks()).toBe(left)
  })

  it('admit is admitted if the server rejects every DELETE for another reason than a privilege', async () => {
    const { fence } = await scene()
    await expect(fence.admit(failing(await begin(), /DELETE/), grant(1))).resolves.toBeUndefined()
  })

  it.each([1020, 1206, 1213])('admit rejects if its marks meet error %i, which rolls back', async (errno) => {
    const { fence } = await scene()
    const tx = failing(await begin(), /UPDATE token = 0/, errno)
    await expect(fence.admit(tx, grant(1))).rejects.toMatchObject({ errno })
  })

  it("admit gets in if only the gap of its marks stays locked until the application's limit", async () => {
    const { table } = await scene()
    const fence = mysqlFence({ table, onEvent() {} })
    await fence.transaction(bench.sharedPool, grant(1))
    await (await begin()).query(`SELECT 1 FROM ${table} WHERE resource = X'ff' FOR UPDATE`)
    await expect(fence.admit(await begin('SET innodb_lock_wait_timeout = 1'), grant(1))).resolves.toBeUndefined()
  })
})

it('the first concurrent admit on a server does not fix the snapshot before the previous holder commits', async () => {
  const database = uniqueName('unknown')
  await bench.sharedPool.query(`CREATE DATABASE ${database}`)
  const [pool, fence] = [bench.createPool({ database }), mysqlFence({ concurrent: true })]
  await fence.install(pool)
  await pool.query('CREATE TABLE notes (id INT PRIMARY KEY)')
  const tx = await pool.getConnection()
  await tx.beginTransaction()
  const sent: string[] = []
  const observed = interceptMethod(tx, 'query', async (sql) => {
    if (sent.at(-1)?.startsWith('SHOW VARIABLES')) await pool.query('INSERT INTO notes VALUES (1)')
    sent.push(String(sql))
  })
  await fence.admit(observed, grant(2))
  expect((await tx.query('SELECT id FROM notes'))[0]).toEqual([{ id: 1 }])
})

describe('a waiter', () => {
  it('in fence.transaction reads the marks of a frozen admit, and ends it', async () => {
    const { fence, events, leftMarks } = await scene()
    const frozen = await begin()
    await fence.admit(frozen, grant(1))
    await fence.transaction(bench.sharedPool, grant(2))
    expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended', connection: frozen.threadId }))
    await expect(frozen.commit()).rejects.toThrow()
    expect(await leftMarks()).toBe(0)
  })

  it('tests all marks with one text, since an ORM may prepare each', async () => {
    const { fence } = await scene()
    await fence.admit(await begin(), grant(1))
    const probes: unknown[] = []
    const tx = interceptMethod(await begin(), 'query', (sql) => String(sql).endsWith('NOWAIT') && probes.push(sql))
    await fence.admit(tx, grant(2))
    expect(probes.length).toBeGreaterThan(1)
    expect(new Set(probes).size).toBe(1)
  })

  it('reports fence.transaction as other-transaction, and leaves it to the server', async () => {
    const { fence, events } = await scene()
    const tx = await begin()
    let next: Promise<unknown> | undefined
    const connection = await fence.transaction(bench.sharedPool, grant(1), async (old) => {
      await old.query('SET SESSION wait_timeout = 300')
      next = fence.admit(tx, grant(2))
      await waitUntil('a report', () => events.some((one) => 'connections' in one && one.connections.length > 0))
      return old.threadId
    })
    await next
    expect(events.at(-1)).toMatchObject({ because: 'other-transaction', connections: [connection] })
  })

  it('ends a frozen holder while another connection runs a statement with a binary value', async () => {
    const { fence, table } = await scene()
    const [frozen, other] = [await begin(), await begin()]
    await fence.admit(frozen, grant(1))
    await frozen.query('DO GET_LOCK(?, 0)', [table])
    const running = other.execute('DO GET_LOCK(?, 300), LENGTH(?), "👍"', [table, Buffer.from('ffa1b2c3', 'hex')])
    await fence.admit(await begin(), grant(2))
    await running
    await expect(frozen.commit()).rejects.toThrow()
  })

  it('is admitted after the holder commits, whichever of its inspections the server rejects', async () => {
    const waitWithout = async (pattern: RegExp, isMarked: boolean) => {
      const { fence, table } = await scene()
      const pool = bench.createPool()
      const [holder, waiter] = [await pool.getConnection(), await pool.getConnection()]
      for (const tx of [holder, waiter]) await tx.beginTransaction()
      if (isMarked) await fence.admit(holder, grant(1))
      else await holder.query(`INSERT INTO ${table} (resource, token, claim) VALUES ('prices', 1, 'old')`)
      const tx = failing(waiter, pattern)
      const commit = waitUntil(`two errors for ${pattern}`, () => tx.failures > 1).then(() => holder.commit())
      await Promise.all([fence.admit(tx, grant(2)), commit])
      await expect(fence.admit(waiter, grant(1))).rejects.toBeInstanceOf(StaleTokenError)
    }
    await Promise.all([
      waitWithout(/PROCESSLIST/, true),
      waitWithout(/NOWAIT/, true),
      waitWithout(/^KILL/, true),
      waitWithout(/INNODB_TRX/, false),
      waitWithout(/UPDATE token = 0/, false),
    ])
  })
})
