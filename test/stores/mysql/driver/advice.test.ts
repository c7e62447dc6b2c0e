// The advice for applications with an ORM or a full pool, on MySQL and MariaDB.

import { expect, it, onTestFinished } from 'vitest'
import { toStoreError } from '../../../../src/stores/mysql/driver/failure.js'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { fullPoolWarning, loseLease, NO_RESPONSE_WARNING } from '../../shared/lost-lease.js'
import { defineAdviceTests } from '../../shared/sql/advice-cases.js'
import { MysqlFixture } from '../harness.js'

const bench = MysqlFixture.forSuite()

defineAdviceTests('mysql', {
  ormOptions: () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` }),
  createFence: (table) => mysqlFence({ table }),
  createStore: mysqlStore,
})

it.each([
  [true, 'timeout', 'unknown'],
  [false, 'error', 'none'],
] as const)(
  'a lease lost to a full pool with waitForConnections %s names the pool',
  async (waitForConnections, failsBy, outcome) => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const lost = await loseLease(bench.createStore({}, pool), failsBy, async () => {
      const taken = await pool.getConnection()
      onTestFinished(() => taken.release())
      Object.assign(pool.pool.config, { waitForConnections })
    })
    expect(lost).toEqual({ outcome, warning: expect.stringMatching(fullPoolWarning('mysql2')) })
  },
)

it('the error of a Galera node without a majority advises another node', () => {
  const message = 'WSREP has not yet prepared node for application use'
  const error = Object.assign(new Error(message), { errno: 1047, sqlState: '08S01' })
  expect(toStoreError(error, 'an acquire', true).message).toMatch(/lost the majority.*another node/)
})

it('a lease lost to a slow server does not blame the pool', async () => {
  const session = await bench.createPool().getConnection()
  onTestFinished(() => session.destroy())
  const { warning } = await loseLease(bench.createStore({ table: 'slow' }), 'timeout', () =>
    session.query('LOCK TABLES slow WRITE'),
  )
  expect(warning).toContain(NO_RESPONSE_WARNING)
})
