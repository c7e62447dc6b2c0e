// Errors and warnings on MySQL and MariaDB give advice that fits their cause, such as an ORM, a full pool, or a Galera
// node that has lost its cluster.
import { expect, it, onTestFinished } from 'vitest'
import { toStoreError } from '../../../../src/stores/mysql/driver/failure.js'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { fullPoolWarning, loseLease, NO_RESPONSE_WARNING } from '../../shared/lost-lease.js'
import { defineAdviceTests } from '../../shared/sql/advice-cases.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()

defineAdviceTests('mysql', {
  ormOptions: () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${fixture.server.port}/test` }),
  createFence: (table) => mysqlFence({ table }),
  createStore: mysqlStore,
})

// With `waitForConnections`, the renewal queues in the pool until it times out. Without it, the pool rejects it.
it.each([
  [true, 'timeout', 'unknown'],
  [false, 'error', 'none'],
] as const)(
  'if a lease is lost because the pool is full, the warning names the pool (waitForConnections: %s)',
  async (waitForConnections, failsBy, outcome) => {
    const pool = fixture.createPool({ connectionLimit: 1 })
    const exhaustPool = async () => {
      const onlyConnection = await pool.getConnection()
      onTestFinished(() => onlyConnection.release())
      Object.assign(pool.pool.config, { waitForConnections })
    }

    const loss = await loseLease(fixture.createStore({}, pool), failsBy, exhaustPool)

    expect(loss).toEqual({ outcome, warning: expect.stringMatching(fullPoolWarning('mysql2')) })
  },
)

it('the error from a Galera node that has lost the majority advises using another node', () => {
  const message = 'WSREP has not yet prepared node for application use'
  const galeraError = Object.assign(new Error(message), { errno: 1047, sqlState: '08S01' })

  expect(toStoreError(galeraError, 'an acquire', true).message).toMatch(/lost the majority.*another node/)
})

it('if a lease is lost because the server is slow, the warning blames the server instead of the pool', async () => {
  const blocker = await fixture.createPool().getConnection()
  onTestFinished(() => blocker.destroy())
  const stallRenewals = () => blocker.query('LOCK TABLES slow WRITE')

  const { warning } = await loseLease(fixture.createStore({ table: 'slow' }), 'timeout', stallRenewals)

  expect(warning).toContain(NO_RESPONSE_WARNING)
})
