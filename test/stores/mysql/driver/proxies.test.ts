// Proxies can answer a repeated SELECT from a cache. The server's log shows which statements were sent.
import type { RowDataPacket } from 'mysql2/promise'
import { expect, it } from 'vitest'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { isMysql } from '../../../servers/mysql.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeGrant } from '../harness.js'

/** Only MariaDB has a query cache. */
const queryCache = isMysql ? [] : ['--query-cache-type=1', '--query-cache-size=1M']
const bench = MysqlFixture.forSuite({ args: ['--general-log', '--log-output=TABLE', ...queryCache] })

const twice = async (ask: () => Promise<unknown>) => {
  await ask()
  await ask()
}

it('a repeated operation never sends the same SELECT with the same parameters', async () => {
  const pool = bench.createPool()
  const records = mysqlRecords(pool)
  const fence = mysqlFence()
  await fence.install(pool)
  const store = bench.createStore({}, pool)
  const grant = makeGrant('held', 'a', await acquireOrThrow(store, 'held', 'a'))
  const connection = await pool.getConnection()
  const transaction = async (work: () => Promise<unknown>) => {
    await connection.beginTransaction()
    await work().finally(() => connection.rollback())
  }
  const run = { key: 'payment', claim: 'a' }
  const begun = { ...run, fingerprint: '100', holder: 'a', ttlMs: HOUR_MS, retentionMs: HOUR_MS, takeOver: false }
  const end = { is: 'returned', text: '"paid"' } as const

  await twice(() => transaction(() => fence.admit(connection, grant)))
  await twice(() => transaction(() => fence.whileHeld(connection, grant)))
  await twice(() => records.begin(begun))
  await twice(() => records.extend(run, HOUR_MS, HOUR_MS))
  await twice(() => records.inspect('payment'))
  await twice(() => records.finish(run, end, HOUR_MS))
  await twice(() => transaction(() => records.inTransaction.begin(connection, { ...begun, key: 'inside' })))
  connection.release()

  const [log] = await pool.query<RowDataPacket[]>(
    "SELECT CONVERT(argument USING utf8mb4) AS said FROM mysql.general_log WHERE command_type IN ('Query', 'Execute')",
  )
  const selects = log
    .map(({ said }) => String(said))
    .filter((said) => /^(set statement \S+ for )?select.*[ `]holdfast_/is.test(said))
  expect(selects.length).toBeGreaterThanOrEqual(12)
  expect(selects.filter((said, place) => selects.indexOf(said) !== place)).toEqual([])
})
