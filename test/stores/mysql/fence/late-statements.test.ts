// What mysql2 and ORMs do on MySQL and MariaDB with a statement whose fenced transaction was rolled back.
import { beforeAll } from 'vitest'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { lateStatementCases, type Subject } from '../../shared/sql/late-statements.js'
import { ormCases } from '../../shared/sql/orm-cases.js'
import { prismaGuardCases } from '../../shared/sql/prisma-guard-cases.js'
import { MysqlFixture } from '../harness.js'

const bench = MysqlFixture.forSuite()
const fence = mysqlFence()
const place = () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` }) as const
const rowsOf = async (sql: string) => (await bench.sharedPool.query(sql))[0] as unknown[]

beforeAll(async () => {
  await bench.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)')
  await fence.install(bench.sharedPool)
})

const subject: Subject = {
  place,
  fence,
  pool: () => bench.sharedPool,
  connect: () => bench.sharedPool.getConnection(),
  rowsOf,
}

lateStatementCases('mysql', subject)
prismaGuardCases('mysql', subject)

ormCases(['Prisma 7'], {
  place,
  fence: (table) => mysqlFence({ table }),
  records: (table) => mysqlRecords(bench.pool(), { table }),
  store: mysqlStore,
  leases: () => bench.store(),
  has: async (id) => (await rowsOf(`SELECT 1 FROM notes WHERE id = '${id}'`)).length > 0,
})
