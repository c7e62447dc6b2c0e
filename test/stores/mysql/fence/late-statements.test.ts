// What mysql2 and ORMs do on MySQL and MariaDB with a statement whose fenced transaction was rolled back.
import { beforeAll } from 'vitest'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { defineLateStatementTests, type LateStatementSubject } from '../../shared/sql/late-statements.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'
import { definePrismaGuardTests } from '../../shared/sql/prisma-guard-cases.js'
import { MysqlFixture } from '../harness.js'

const bench = MysqlFixture.forSuite()
const fence = mysqlFence()
const place = () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` }) as const
const rowsOf = async (sql: string) => (await bench.sharedPool.query(sql))[0] as unknown[]

beforeAll(async () => {
  await bench.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)')
  await fence.install(bench.sharedPool)
})

const subject: LateStatementSubject = {
  ormOptions: place,
  fence,
  pool: () => bench.sharedPool,
  connect: () => bench.sharedPool.getConnection(),
  queryRows: rowsOf,
}

defineLateStatementTests('mysql', subject)
definePrismaGuardTests('mysql', subject)

defineOrmTests(['Prisma 7'], {
  ormOptions: place,
  createFence: (table) => mysqlFence({ table }),
  createRecords: (table) => mysqlRecords(bench.createPool(), { table }),
  createStore: mysqlStore,
  leases: () => bench.createStore(),
  hasNote: async (id) => (await rowsOf(`SELECT 1 FROM notes WHERE id = '${id}'`)).length > 0,
})
