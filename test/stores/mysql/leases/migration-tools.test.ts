// The migration tools of ORMs, with the settings that docs/guides/orms.md gives. Prisma's need its native engine here.
import type { RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { IGNORE_HOLDFAST_TABLES, type MigrationTool, runMigrationTool } from '../../shared/sql/migration-tools.js'
import { acquireOrThrow, MysqlFixture, uniqueName } from '../harness.js'

describe.runIf(process.env.HOLDFAST_SOAK)('on MySQL', () => {
  const bench = MysqlFixture.forSuite()

  it.each<[MigrationTool, string, object, boolean]>([
    ['drizzle-kit push', 'their own', {}, true],
    ['drizzle-kit push', 'the same', IGNORE_HOLDFAST_TABLES, true],
    ['synchronize of TypeORM', 'their own', {}, true],
    ['synchronize of TypeORM', 'the same', {}, true],
    ['dropSchema of TypeORM', 'their own', {}, true],
    ['dropSchema of TypeORM', 'the same', {}, false],
  ])(
    '%s, with the tables in %s database and the settings %j, leaves them alone: %s',
    async (tool, place, settings, survives) => {
      const shop = uniqueName('shop')
      const database = place === 'the same' ? shop : uniqueName('own')
      for (const name of new Set([shop, database])) await bench.sharedPool.query(`CREATE DATABASE ${name}`)
      const store = mysqlStore(bench.createPool(), { database })
      await acquireOrThrow(store, 'report', 'first').finally(() => store.close())
      await mysqlFence({ database }).install(bench.sharedPool)
      const tables = async (name: string, pattern: string) =>
        (await bench.sharedPool.query<RowDataPacket[]>(`SHOW TABLES FROM ${name} LIKE ?`, [pattern]))[0].length
      const before = await tables(database, 'holdfast%')
      const output = await runMigrationTool(tool, `mysql://root@127.0.0.1:${bench.server.port}/${shop}`, settings)
      expect(await tables(shop, 'notes'), output).toBe(1)
      expect((await tables(database, 'holdfast%')) === before).toBe(survives)
    },
  )
})
