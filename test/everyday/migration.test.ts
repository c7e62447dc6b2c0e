// @module-tag soak/everyday
// While the application runs, a migration tool first truncates and then drops Holdfast's tables, because it does not
// know them. On Redis, the database is flushed both times.
import type { MongodbServer } from '../servers/mongodb.js'
import type { MysqlServer } from '../servers/mysql.js'
import { redisCli } from '../servers/redis.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const HOLDFAST_TABLES_SQL = "select table_name as name from information_schema.tables where table_name like 'holdfast%'"

async function wipeTables(deployment: Deployment, command: 'truncate table' | 'drop table'): Promise<unknown> {
  if (deployment.scenario.store === 'redis') return redisCli(deployment.storeServer.port, 'flushall')

  if (deployment.scenario.store === 'postgres') {
    // Migration tools handle one table at a time.
    for (const { name } of (await deployment.pool.query(HOLDFAST_TABLES_SQL)).rows)
      await deployment.pool.query(`${command} ${name} cascade`)
    return
  }

  if (deployment.scenario.store === 'mongodb') {
    const client = (deployment.storeServer as MongodbServer).client()
    for (const collection of await client.db('app').collections())
      await (command === 'drop table' ? collection.drop() : collection.deleteMany())
    return client.close()
  }

  const pool = (deployment.storeServer as MysqlServer).pool({ database: 'app' })
  for (const { name } of (await pool.query(HOLDFAST_TABLES_SQL))[0] as { name: string }[])
    await pool.query(`${command} ${name}`)
  return pool.end()
}

defineEventTests(
  'migration',
  "when Holdfast's tables are truncated and then dropped, the loss is reported and work resumes",
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const [oldProcess] = await deployment.startTwo()

    await deployment.runUnsafeStep(() => wipeTables(deployment, 'truncate table'))
    await deployment.runUnsafeStep(() => wipeTables(deployment, 'drop table'))

    const newProcess = await deployment.start()
    await deployment.expectProgressIn(newProcess)
    await oldProcess.stop()
  },
)
