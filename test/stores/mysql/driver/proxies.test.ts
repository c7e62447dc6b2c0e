// A proxy can answer a repeated SELECT from its cache, so Holdfast gives each SELECT a parameter that never repeats.
// The server's general log shows the statements that it has received, with their parameters.
import type { RowDataPacket } from 'mysql2/promise'
import { expect, it } from 'vitest'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { isMysql } from '../../../servers/mysql.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeGrant } from '../harness.js'

/** Only MariaDB has a query cache. */
const QUERY_CACHE_ARGS = isMysql ? [] : ['--query-cache-type=1', '--query-cache-size=1M']
const fixture = MysqlFixture.forSuite({ args: ['--general-log', '--log-output=TABLE', ...QUERY_CACHE_ARGS] })

/** Matches a SELECT on one of Holdfast's tables, with or without MariaDB's SET STATEMENT prefix. */
const HOLDFAST_SELECT = /^(set statement \S+ for )?select.*[ `]holdfast_/is

const runTwice = async (operation: () => Promise<unknown>) => {
  await operation()
  await operation()
}

it('a repeated fence or idempotency operation never sends the same SELECT with the same parameters', async () => {
  const pool = fixture.createPool()
  const records = mysqlRecords(pool)
  const fence = mysqlFence()
  await fence.install(pool)
  const store = fixture.createStore({}, pool)
  const grant = makeGrant('held', 'a', await acquireOrThrow(store, 'held', 'a'))

  const tx = await pool.getConnection()
  const runAndRollBack = async (work: () => Promise<unknown>) => {
    await tx.beginTransaction()
    await work().finally(() => tx.rollback())
  }
  const run = { key: 'payment', claim: 'a' }
  const request = { ...run, fingerprint: '100', holder: 'a', ttlMs: HOUR_MS, retentionMs: HOUR_MS, takeOver: false }
  const result = { is: 'returned', text: '"paid"' } as const

  await runTwice(() => runAndRollBack(() => fence.admit(tx, grant)))
  await runTwice(() => runAndRollBack(() => fence.whileHeld(tx, grant)))
  await runTwice(() => records.begin(request))
  await runTwice(() => records.extend(run, HOUR_MS, HOUR_MS))
  await runTwice(() => records.inspect('payment'))
  await runTwice(() => records.finish(run, result, HOUR_MS))
  await runTwice(() => runAndRollBack(() => records.inTransaction.begin(tx, { ...request, key: 'inside' })))
  tx.release()

  const [logRows] = await pool.query<RowDataPacket[]>(
    "SELECT CONVERT(argument USING utf8mb4) AS sql_text FROM mysql.general_log WHERE command_type IN ('Query', 'Execute')",
  )
  const selects = logRows.map((row) => String(row.sql_text)).filter((sql) => HOLDFAST_SELECT.test(sql))
  const duplicates = selects.filter((sql, i) => selects.indexOf(sql) !== i)
  expect(selects.length).toBeGreaterThanOrEqual(12) // An empty list would have no duplicates either.
  expect(duplicates).toEqual([])
})
