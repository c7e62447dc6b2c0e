// @module-tag soak/faults
// Fenced and ordinary transactions share a pool, while MySQL or MariaDB closes connections at random.
import { defineSharedPoolTests } from '../../../faults/shared-pool/cases.js'
import { MysqlFixture } from '../harness.js'

// The server never crashes here, so it need not flush each commit to disk.
const fixture = MysqlFixture.forSuite({ args: ['--innodb-flush-log-at-trx-commit=0', '--sync-binlog=0'] })

defineSharedPoolTests('mysql', () => `mysql://root@127.0.0.1:${fixture.server.port}/test`)
