// Checks how mysql2 and the ORMs handle a statement that is sent after its fenced transaction was rolled back, on MySQL
// and MariaDB. Also runs the shared ORM tests with Prisma 7.
import { beforeAll } from 'vitest'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { defineGuardTests } from '../../shared/sql/guard-cases.js'
import { defineLateStatementTests, type LateStatementSubject } from '../../shared/sql/late-statements.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'
import { definePrismaGuardTests } from '../../shared/sql/prisma-guard-cases.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()
const ormOptions = () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${fixture.server.port}/test` }) as const
const queryRows = async (sql: string) => (await fixture.sharedPool.query(sql))[0] as unknown[]

beforeAll(async () => {
  await fixture.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)')
  await fence.install(fixture.sharedPool)
})

const subject: LateStatementSubject = {
  ormOptions,
  fence,
  createRecords: () => mysqlRecords(fixture.sharedPool),
  pool: () => fixture.sharedPool,
  connect: () => fixture.sharedPool.getConnection(),
  queryRows,
}

defineGuardTests('mysql', subject)
defineLateStatementTests('mysql', subject)
definePrismaGuardTests('mysql', subject)

defineOrmTests(['Prisma 7'], {
  ormOptions,
  createFence: (table) => mysqlFence({ table }),
  createRecords: (table) => mysqlRecords(fixture.createPool(), { table }),
  createStore: mysqlStore,
  leases: () => fixture.createStore(),
  hasNote: async (id) => (await queryRows(`SELECT 1 FROM notes WHERE id = '${id}'`)).length > 0,
})
