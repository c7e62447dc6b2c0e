// A fence check locks the resource's row and compares tokens. `admit` first sets marks: rows that it inserts and
// deletes, whose locked keys announce its connection and token. A waiter probes for them to identify a frozen blocker.
// These tests count the statements of a check, and show that marks and probes cannot make a check fail.
import type { Pool, PoolConnection, RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type FenceEvent, IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import { type MysqlFenceConnection, mysqlFence } from '../../../../src/stores/mysql/index.js'
import { interceptMethod } from '../../../fence/prune-cases.js'
import { isMysql } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'
import { MysqlFixture, makeGrant, uniqueName } from '../harness.js'

// A check waits no longer than this timeout, so it is set too high to end any wait in these tests.
const fixture = MysqlFixture.forSuite({ args: ['--innodb-lock-wait-timeout=300'] })

/** Seven keys for the prefixes of the token, and two boundary keys. */
const MARK_ROWS = 9
/** Matches the INSERT that sets marks or boundary keys. */
const INSERT_MARKS = /UPDATE token = 0/
const ER_SIGNAL_EXCEPTION = 1644

/** Installs a fence with its own table. Its waiters end a marked transaction as soon as they have seen it idle. */
async function setUpFence() {
  const table = uniqueName('fence')
  const events: FenceEvent[] = []
  const options = { table, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 1 }
  const fence = mysqlFence(options)
  await fence.install(fixture.sharedPool)

  const countLeftoverMarks = async () =>
    (await fixture.sharedPool.query<RowDataPacket[]>(`SELECT 1 FROM ${table} WHERE token = 0`))[0].length
  return { table, events, fence, countLeftoverMarks }
}

const grantWith = (token: number, key = 'prices') => makeGrant(key, `claim ${token}`, token)

/** The transaction ends with the test's pool at the latest. */
async function beginTransaction(...setupStatements: string[]): Promise<PoolConnection> {
  const tx = await fixture.sharedPool.getConnection()
  for (const sql of [...setupStatements, 'BEGIN']) await tx.query(sql)
  return tx
}

/** Returns by how much `work` raises a status counter of the connection, or of a pool's only connection. */
async function measureCounter(name: string, db: Pool | PoolConnection, work: () => Promise<unknown>): Promise<number> {
  const read = async () => Number((await db.query<RowDataPacket[]>('SHOW SESSION STATUS LIKE ?', [name]))[0][0]?.Value)
  const before = await read()
  await work()
  return (await read()) - before
}

/** Each mark is deleted again, so this counts the marks that `work` sets. */
const countDeletedRows = (db: Pool | PoolConnection, work: () => Promise<unknown>) =>
  measureCounter('Handler_delete', db, work)

/** Wraps `tx`, so that the server fails each statement that matches `pattern` with the error `errno`. */
function failMatchingStatements(tx: PoolConnection, pattern: RegExp, errno = ER_SIGNAL_EXCEPTION) {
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
  const LOCK_TIMEOUT_STATEMENTS = isMysql ? 2 : 0
  // `admit` checks that the transaction has not read before.
  const EARLIER_READ_STATEMENTS = 2

  it.each([
    ['a new token', grantWith(3), 5, 8],
    ['a repeated token', grantWith(2), 5, 8],
    ['a new key', grantWith(3, 'other'), 6, 9],
  ])(
    'admit and fence.transaction send a fixed number of statements for %s',
    async (_, grant, admitStatements, transactionStatements) => {
      const pool = fixture.createPool({ connectionLimit: 1 })
      // The server also counts the SHOW STATUS that reads the counter.
      const countStatements = async (db: Pool | PoolConnection, work: () => Promise<unknown>) =>
        (await measureCounter('Questions', db, work)) - 1 - LOCK_TIMEOUT_STATEMENTS
      const { fence } = await setUpFence()
      await fence.transaction(pool, grantWith(2))

      const tx = await beginTransaction()
      expect(await countStatements(tx, () => fence.admit(tx, grant))).toBe(admitStatements + EARLIER_READ_STATEMENTS)
      await tx.rollback()

      expect(await countStatements(pool, () => fence.transaction(pool, grant))).toBe(transactionStatements)
    },
  )

  // The server itself ends an idle `fence.transaction`, so no waiter needs its marks.
  it('fence.transaction sets no marks even if its function calls admit, but a later admit on its connection does', async () => {
    const pool = fixture.createPool({ connectionLimit: 1 })
    const { fence } = await setUpFence()

    const transactionWithAdmit = () => fence.transaction(pool, grantWith(1), (tx) => fence.admit(tx, grantWith(1)))
    expect(await countDeletedRows(pool, transactionWithAdmit)).toBe(0)

    const tx = await pool.getConnection()
    await tx.beginTransaction()
    expect(await countDeletedRows(tx, () => fence.admit(tx, grantWith(1)))).toBe(MARK_ROWS)
  })

  it('with sql_safe_updates, admit sets its marks, leaves none behind, and rejects a stale token', async () => {
    const { fence, countLeftoverMarks } = await setUpFence()
    const tx = await beginTransaction('SET sql_safe_updates = 1')

    expect(await countDeletedRows(tx, () => fence.admit(tx, grantWith(7)))).toBe(MARK_ROWS)
    await expect(fence.admit(tx, grantWith(6))).rejects.toBeInstanceOf(StaleTokenError)
    await tx.commit()

    expect(await countLeftoverMarks()).toBe(0)
  })

  // After a failed DELETE the fence stops marking, so only the marks of the first admit are left behind.
  it.each([
    ['INSERT', 'NEW', 0],
    ['DELETE', 'OLD', MARK_ROWS],
  ])('admit still checks tokens if a trigger rejects the %s of its marks', async (statement, row, leftoverMarks) => {
    const { fence, table, countLeftoverMarks } = await setUpFence()
    await fixture.sharedPool.query(`CREATE TRIGGER ${table} BEFORE ${statement} ON ${table} FOR EACH ROW
      IF ${row}.token = 0 THEN SIGNAL SQLSTATE '45000'; END IF`)

    const tx = await beginTransaction()
    for (const key of ['first', 'second']) await fence.admit(tx, grantWith(7, key))
    await expect(fence.admit(tx, grantWith(6, 'first'))).rejects.toBeInstanceOf(StaleTokenError)
    await tx.commit()

    expect(await countLeftoverMarks()).toBe(leftoverMarks)
  })

  it('admit succeeds if every DELETE fails for a reason other than a missing privilege', async () => {
    const { fence } = await setUpFence()
    const tx = failMatchingStatements(await beginTransaction(), /DELETE/)

    await expect(fence.admit(tx, grantWith(1))).resolves.toBeUndefined()
  })

  // These errors mean a row that changed after the snapshot, a full lock table, and a deadlock.
  it.each([1020, 1206, 1213])(
    'admit rejects if setting its marks fails with error %i, which rolls back the transaction',
    async (errno) => {
      const { fence } = await setUpFence()
      const tx = failMatchingStatements(await beginTransaction(), INSERT_MARKS, errno)

      await expect(fence.admit(tx, grantWith(1))).rejects.toMatchObject({ errno })
    },
  )

  it("admit succeeds if the gap for its marks stays locked until the application's lock timeout", async () => {
    const { table } = await setUpFence()
    const fence = mysqlFence({ table })
    await fence.transaction(fixture.sharedPool, grantWith(1))

    // The keys of marks begin with the byte FF. Locking this missing key locks their gap, but not the resource's row.
    const gapLocker = await beginTransaction()
    await gapLocker.query(`SELECT 1 FROM ${table} WHERE resource = X'ff' FOR UPDATE`)
    const tx = await beginTransaction('SET innodb_lock_wait_timeout = 1')

    await expect(fence.admit(tx, grantWith(1))).resolves.toBeUndefined()
  })
})

// If the SHOW VARIABLES fixed the snapshot, the transaction would miss what the previous holder commits afterwards.
it("the first concurrent admit on a server reads the server's variables without fixing the snapshot", async () => {
  // The process remembers the kind of server for each database, so a new database makes it ask again.
  const database = uniqueName('unknown')
  await fixture.sharedPool.query(`CREATE DATABASE ${database}`)
  const pool = fixture.createPool({ database })
  const fence = mysqlFence({ concurrent: true })
  await fence.install(pool)
  await pool.query('CREATE TABLE notes (id INT PRIMARY KEY)')

  // Another connection commits a row between the SHOW VARIABLES and the check's next statement.
  const tx = await pool.getConnection()
  await tx.beginTransaction()
  const statements: string[] = []
  const interceptedTx = interceptMethod(tx, 'query', async (sql) => {
    if (statements.at(-1)?.startsWith('SHOW VARIABLES')) await pool.query('INSERT INTO notes VALUES (1)')
    statements.push(String(sql))
  })
  await fence.admit(interceptedTx, grantWith(2))

  const [visibleNotes] = await tx.query('SELECT id FROM notes')
  expect(visibleNotes).toEqual([{ id: 1 }])
})

describe('with a blocker', () => {
  it('a waiting fence.transaction finds a frozen admit by its marks, and ends that transaction', async () => {
    const { fence, events, countLeftoverMarks } = await setUpFence()
    const frozenTx = await beginTransaction()
    await fence.admit(frozenTx, grantWith(1))

    await fence.transaction(fixture.sharedPool, grantWith(2))

    expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended', connection: frozenTx.threadId }))
    await expect(frozenTx.commit()).rejects.toThrow()
    expect(await countLeftoverMarks()).toBe(0)
  })

  it('a waiter uses the same SQL text for all probes, since an ORM may prepare each distinct text', async () => {
    const { fence } = await setUpFence()
    const frozenTx = await beginTransaction()
    await fence.admit(frozenTx, grantWith(1))

    const probes: unknown[] = []
    const recordProbe = (sql: unknown) => String(sql).endsWith('NOWAIT') && probes.push(sql)
    const waiterTx = interceptMethod(await beginTransaction(), 'query', recordProbe)
    await fence.admit(waiterTx, grantWith(2))

    expect(probes.length).toBeGreaterThan(1)
    expect(new Set(probes).size).toBe(1)
  })

  it('a waiter reports a blocking fence.transaction as other-transaction, and does not end it', async () => {
    const { fence, events } = await setUpFence()
    const waiterTx = await beginTransaction()
    let waitingAdmit: Promise<unknown> | undefined

    // The blocker stays open until the waiter has reported it, and then commits.
    const blockerId = await fence.transaction(fixture.sharedPool, grantWith(1), async (blockerTx) => {
      await blockerTx.query('SET SESSION wait_timeout = 300') // keeps the server from ending it as idle
      waitingAdmit = fence.admit(waiterTx, grantWith(2))
      await waitUntil('a report', () => events.some((event) => 'connections' in event && event.connections.length > 0))
      return blockerTx.threadId
    })
    await waitingAdmit

    expect(events.at(-1)).toMatchObject({ because: 'other-transaction', connections: [blockerId] })
  })

  // MySQL 9 cannot fill information_schema.PROCESSLIST while a running statement has an emoji or a binary value.
  it('a waiter ends a frozen holder while another connection runs a statement with a binary value', async () => {
    const { fence, table } = await setUpFence()
    const frozenTx = await beginTransaction()
    const otherTx = await beginTransaction()
    await fence.admit(frozenTx, grantWith(1))

    // The other statement waits for this named lock, so it keeps running until the frozen holder has been ended.
    await frozenTx.query('DO GET_LOCK(?, 0)', [table])
    const binaryValue = Buffer.from('ffa1b2c3', 'hex')
    const otherStatement = otherTx.execute('DO GET_LOCK(?, 300), LENGTH(?), "👍"', [table, binaryValue])

    await fence.admit(await beginTransaction(), grantWith(2))

    await otherStatement
    await expect(frozenTx.commit()).rejects.toThrow()
  })

  it('a waiter is admitted after the holder commits, even if a statement to find or end the holder fails', async () => {
    /** The holder commits only after the waiter's statements that match `pattern` have failed twice. */
    const expectAdmissionDespiteFailing = async (pattern: RegExp, { holderHasMarks }: { holderHasMarks: boolean }) => {
      const { fence, table } = await setUpFence()
      const pool = fixture.createPool()
      const holderTx = await pool.getConnection()
      const waiterTx = await pool.getConnection()
      for (const tx of [holderTx, waiterTx]) await tx.beginTransaction()
      if (holderHasMarks) await fence.admit(holderTx, grantWith(1))
      else await holderTx.query(`INSERT INTO ${table} (resource, token, claim) VALUES ('prices', 1, 'old')`)

      const failingTx = failMatchingStatements(waiterTx, pattern)
      const failedTwice = waitUntil(`two errors for ${pattern}`, () => failingTx.failures > 1)
      const holderCommit = failedTwice.then(() => holderTx.commit())
      await Promise.all([fence.admit(failingTx, grantWith(2)), holderCommit])

      // The waiter has stored its token.
      await expect(fence.admit(failingTx, grantWith(1))).rejects.toBeInstanceOf(StaleTokenError)
    }

    await Promise.all([
      expectAdmissionDespiteFailing(/PROCESSLIST/, { holderHasMarks: true }),
      expectAdmissionDespiteFailing(/NOWAIT/, { holderHasMarks: true }),
      expectAdmissionDespiteFailing(/^KILL/, { holderHasMarks: true }),
      expectAdmissionDespiteFailing(/INNODB_TRX/, { holderHasMarks: false }),
      expectAdmissionDespiteFailing(INSERT_MARKS, { holderHasMarks: false }),
    ])
  })
})
