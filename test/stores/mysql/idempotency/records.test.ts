// Records in MariaDB under all cases, on a real server; and what only MySQL and MariaDB can do to them.
import type { Pool, PoolConnection } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlRecords, mysqlRecordsSchema } from '../../../../src/stores/mysql/index.js'
import { expectReadsGoldenRecords, goldenRecords } from '../../../idempotency/golden.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'
import { defineOnceInTransactionTests } from '../../../idempotency/transaction-cases.js'
import { MysqlServer } from '../../../servers/mysql.js'
import { createLenientClock } from '../../shared/sql/timing.js'

let server: MysqlServer
let pool: Pool
let cases = 0

beforeAll(async () => {
  server = await MysqlServer.start()
  pool = server.pool({ connectionLimit: 10 })
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})

defineRecordTests('mysql', async () => {
  const table = `case ${cases++} of \`records\``
  const open = () => mysqlRecords(pool, { table, clock: createLenientClock() })
  await open().install()
  const passMs = async (ms: number) => {
    await pool.query('UPDATE ?? SET term_us = term_us - ?, keep_us = keep_us - ?', [table, ms * 1_000, ms * 1_000])
  }
  return { records: open(), other: open(), unitMs: 120_000, passMs, close: async () => {} }
})

defineOnceInTransactionTests<PoolConnection>('mysql', async () => {
  await pool.query('CREATE TABLE account (balance INT) ENGINE = InnoDB')
  await pool.query('INSERT INTO account VALUES (1000)')
  const records = mysqlRecords(pool, { table: 'records_of_account' })
  await records.install()
  return {
    records,
    async transaction(body) {
      const tx = await pool.getConnection()
      try {
        await tx.beginTransaction()
        const value = await body(tx)
        await tx.commit()
        return value
      } catch (error) {
        await tx.rollback()
        throw error
      } finally {
        tx.release()
      }
    },
    debit: async (tx) => {
      await tx.query('UPDATE account SET balance = balance - 100')
    },
    async readBalance() {
      const [rows] = await pool.query('SELECT balance FROM account')
      return (rows as { balance: number }[])[0]?.balance ?? 0
    },
    nonTransaction: { query: (statement: { sql: string }) => pool.query(statement) },
    close: async () => {},
  }
})

describe('mysql records', () => {
  it('MySQL records match the protocol on random histories', async () => {
    const records = mysqlRecords(pool, { table: 'histories' })
    await records.install()
    const passes = async (keys: readonly string[], ms: number) => {
      const age = 'UPDATE histories SET term_us = term_us - ?, keep_us = keep_us - ? WHERE record_key IN (?)'
      await pool.query(age, [ms * 1_000, ms * 1_000, keys.map((key) => Buffer.from(key))])
    }
    await expectSameAsProtocol(records, passes, 60)
  })

  it('read what version 1 wrote (golden)', async () => {
    await pool.query(`CREATE TABLE golden (record_key VARBINARY(512) NOT NULL, state TINYINT NOT NULL,
      fingerprint VARBINARY(2048) NOT NULL, claim VARBINARY(255) NOT NULL, holder VARBINARY(1024) NOT NULL,
      token BIGINT NOT NULL, attempt INT NOT NULL, after_unknown TINYINT NOT NULL, term_us BIGINT NOT NULL,
      keep_us BIGINT NOT NULL, end_text LONGBLOB, PRIMARY KEY (record_key)) ENGINE = InnoDB`)
    for (const { key, state, fingerprint, claim, holder, token, attempt, afterUnknown, ...rest } of goldenRecords) {
      const { expiresUs, keepUs, text } = rest
      const texts = [fingerprint, claim, holder].map((one) => Buffer.from(one))
      const end = text === null ? null : Buffer.from(text)
      const values = [Buffer.from(key), state, ...texts, token, attempt, afterUnknown ? 1 : 0, expiresUs, keepUs, end]
      await pool.query('INSERT INTO golden VALUES (?)', [values])
    }
    await expectReadsGoldenRecords(mysqlRecords(pool, { table: 'golden', migrate: false }))
  })

  it('concurrent first uses create the database and the table once', async () => {
    const pools = Array.from({ length: 10 }, () => server.pool({ connectionLimit: 1 }))
    const all = pools.map((one) => mysqlRecords(one, { database: 'to be made', table: 'r' }))
    const answers = await Promise.all(all.map((records) => records.begin(makeBeginRequest({ key: 'first' }))))
    expect(answers.filter(({ is }) => is === 'run')).toHaveLength(1)
    await Promise.all(pools.map((one) => one.end()))
  })

  it('are not made without migrate; the SQL for it can be run by hand, twice', async () => {
    const records = mysqlRecords(pool, { table: 'by hand', migrate: false })
    await expect(records.begin(makeBeginRequest())).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/mysqlRecordsSchema/),
    })
    for (let i = 0; i < 2; i++) await pool.query(mysqlRecordsSchema({ table: 'by hand' }))
    await beginOrThrow(records, makeBeginRequest())
  })

  it('say that the table is missing if the transaction of the application holds the only connection', async () => {
    const small = server.pool({ connectionLimit: 1 })
    const records = mysqlRecords(small, { table: 'missing' })
    const tx = await small.getConnection()
    await tx.beginTransaction()
    await expect(records.inTransaction.begin(tx, makeBeginRequest())).rejects.toThrow(/records.install\(\)/)
    await tx.rollback()
    tx.release()
    await beginOrThrow(records, makeBeginRequest())
    await records.close()
    await small.end()
  })

  // The second: rows that changed are counted, not those that were found; no commit by itself; backslashes stand for
  // themselves; text as local dates and big numbers as text; a session far from UTC.
  it.each([
    { name: 'plain', options: {}, session: [] as string[] },
    {
      name: 'awkward',
      options: {
        flags: ['-FOUND_ROWS'],
        bigNumberStrings: true,
        supportBigNumbers: true,
        rowsAsArray: true,
        dateStrings: true,
      },
      session: [
        'SET autocommit = 0',
        "SET time_zone = '+09:00'",
        "SET sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI'",
        'SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE',
      ],
    },
  ])('do not depend on how the pool is set up: $name', async ({ name, options, session }) => {
    const own = server.pool({ connectionLimit: 5, ...options })
    own.on('connection', (connection) => {
      for (const sql of session) (connection as unknown as { query(sql: string): void }).query(sql)
    })
    const records = mysqlRecords(own, { table: `set up ${name}` })
    const key = 'it\'s \\ "quoted" 💶'
    for (let round = 0; round < 5; round++) {
      const asked = Array.from({ length: 10 }, () => records.begin(makeBeginRequest({ key: `${key}${round}` })))
      expect((await Promise.all(asked)).filter(({ is }) => is === 'run')).toHaveLength(1)
    }
    const receipt = { text: '\\\'"`💶' }
    expect(await once(records, { key, fingerprint: 'f' }, () => receipt)).toEqual(receipt)
    expect(await once(mysqlRecords(pool, { table: `set up ${name}` }), { key, fingerprint: 'f' }, () => ({}))).toEqual(
      receipt,
    )
    const request = makeBeginRequest({ key: 'dead', ttlMs: 60_000 })
    await beginOrThrow(records, request)
    expect(await records.begin(makeBeginRequest({ key: 'dead' }))).toMatchObject({ is: 'running' })
    await pool.query(`UPDATE \`set up ${name}\` SET term_us = term_us - 60000000 WHERE record_key = 'dead'`)
    expect(await records.begin(makeBeginRequest({ key: 'dead' }))).toMatchObject({ is: 'unknown' })
    expect(await beginOrThrow(records, makeBeginRequest({ key: 'dead', takeOver: true }))).toMatchObject({
      attempt: 2,
      afterUnknown: true,
    })
    await own.end()
  })

  it('refuse calls after close, with the outcome none', async () => {
    const records = mysqlRecords(pool, { table: 'closed' })
    await records.close()
    const calls = [
      records.begin(makeBeginRequest()),
      records.finish(makeBeginRequest(), { is: 'returned', text: '1' }, 1),
      records.prune(),
    ]
    const reason = { outcome: 'none', message: expect.stringContaining('these records are closed') }
    expect(await Promise.allSettled(calls)).toMatchObject(calls.map(() => ({ reason })))
  })

  it('are not made for a transaction without migrate, and the error says how to make them', async () => {
    const records = mysqlRecords(pool, { table: 'never_made', migrate: false })
    const tx = await pool.getConnection()
    await tx.beginTransaction()
    const paid = onceInTransaction(tx, records, { key: 'k', fingerprint: 'f' }, async () => 'paid')
    await expect(paid).rejects.toThrow('mysqlRecordsSchema')
    tx.destroy()
  })

  it.each([
    [
      'whose row is gone at each attempt',
      "CREATE TRIGGER gone BEFORE INSERT ON ?? FOR EACH ROW SET NEW.record_key = 'old'",
      'new',
      'kept changing the record',
    ],
    [
      'whose update changes nothing at each attempt',
      `CREATE TRIGGER undone BEFORE UPDATE ON ?? FOR EACH ROW
        SET NEW.claim = OLD.claim, NEW.token = OLD.token, NEW.attempt = OLD.attempt, NEW.state = OLD.state,
          NEW.after_unknown = OLD.after_unknown, NEW.term_us = OLD.term_us, NEW.keep_us = OLD.keep_us`,
      'old',
      'kept changing the record',
    ],
    ['whose token would be rounded', 'UPDATE ?? SET token = 9007199254740993', 'old', 'remove its row'],
  ])('fail a claim %s', async (table, sql, key, message) => {
    const own = server.pool({ flags: ['-FOUND_ROWS'] })
    const records = mysqlRecords(own, { table, clock: createLenientClock() })
    await beginOrThrow(records, makeBeginRequest({ key: 'old' }))
    await own.query('UPDATE ?? SET term_us = 1', [table])
    await own.query(sql, [table])
    await expect(records.begin(makeBeginRequest({ key, takeOver: true }))).rejects.toThrow(message)
    await records.close()
    await own.end()
  })

  it('refuse pools and names that are invalid', () => {
    expect(() => mysqlRecords({} as never)).toThrow(/must be a pool/)
    for (const options of [{ table: '' }, { table: 'x'.repeat(65) }, { database: 'a ' }]) {
      expect(() => mysqlRecords(pool, options)).toThrow(/must be/)
    }
  })
})
