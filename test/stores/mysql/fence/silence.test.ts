// `fence.transaction` on connections of mysql2 that stop responding.
import { describe, it } from 'vitest'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { defineSilenceTests, expectLockWaitSurvives, type SilenceTarget } from '../../../fence/silence-cases.js'
import { MysqlFixture } from '../harness.js'

const wayOn = (bench: MysqlFixture): SilenceTarget => ({
  port: () => bench.server.port,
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
    const backup = await bench.server.pool({ connectionLimit: 1 }).getConnection()
    await backup.query('LOCK TABLES holdfast_fence WRITE')
    const waiters = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'Waiting for table metadata lock'"
    return {
      waiting: async () => ((await backup.query(waiters))[0] as unknown[]).length,
      unlock: () => backup.query('UNLOCK TABLES').finally(() => backup.release()),
    }
  },
  open(port, connectionLimit, options) {
    const [fence, pool] = [mysqlFence(options), bench.server.pool({ port, connectionLimit })]
    return {
      transaction: (grant, work) => fence.transaction(pool, grant, (tx) => work?.((sql) => tx.query(sql))),
      end: () => pool.end(),
    }
  },
})

describe('with default settings', () => defineSilenceTests(wayOn(MysqlFixture.forSuite())))

describe('with innodb_rollback_on_timeout', () => {
  const bench = MysqlFixture.forSuite({ args: ['--innodb-rollback-on-timeout'] })
  it("the check waits in one piece, for the application's limit of 50 seconds", () =>
    expectLockWaitSurvives(wayOn(bench), 55_000))
})
