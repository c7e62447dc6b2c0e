// Runs the shared tests of `fence.transaction` on half-open connections, with mysql2.
import { describe, it } from 'vitest'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { defineSilenceTests, expectLockWaitSurvives, type SilenceTarget } from '../../../fence/silence-cases.js'
import { MysqlFixture } from '../harness.js'

const createTarget = (fixture: MysqlFixture): SilenceTarget => ({
  port: () => fixture.server.port,
  setupStatements: [
    /SET @holdfast_own_timeout/,
    /CONNECTION_ID/,
    /START TRANSACTION/,
    /SAVEPOINT/,
    /LOCK IN SHARE MODE/,
  ],
  resetStatement: /@holdfast_own_timeout = NULL/,
  wait: /ON DUPLICATE KEY/,
  closesConnections: true,
  async lockTable() {
    const lockOwner = await fixture.server.pool({ connectionLimit: 1 }).getConnection()
    await lockOwner.query('LOCK TABLES holdfast_fence WRITE')

    const waitersSql = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'Waiting for table metadata lock'"
    return {
      waiting: async () => ((await lockOwner.query(waitersSql))[0] as unknown[]).length,
      unlock: () => lockOwner.query('UNLOCK TABLES').finally(() => lockOwner.release()),
    }
  },
  open(port, connectionLimit, options) {
    const fence = mysqlFence(options)
    const pool = fixture.server.pool({ port, connectionLimit })
    return {
      transaction: (grant, work) => fence.transaction(pool, grant, (tx) => work?.((sql) => tx.query(sql))),
      end: () => pool.end(),
    }
  },
})

describe('with default settings', () => defineSilenceTests(createTarget(MysqlFixture.forSuite())))

describe('with innodb_rollback_on_timeout', () => {
  // With this setting, a lock timeout rolls back the whole transaction. The fence therefore cannot split its wait into
  // short slices, and one statement may wait for the application's whole innodb_lock_wait_timeout, 50 s by default.
  const fixture = MysqlFixture.forSuite({ args: ['--innodb-rollback-on-timeout'] })

  it("a new holder that waits for the application's whole lock timeout is not mistaken for a half-open connection", () =>
    expectLockWaitSurvives(createTarget(fixture), 55_000))
})
