// A migration tool empties, then drops the tables that it does not know. On Redis, the database is flushed.
import type { MongodbServer } from '../servers/mongodb.js'
import type { MysqlServer } from '../servers/mysql.js'
import { redisCli } from '../servers/redis.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const TABLES = "select table_name as name from information_schema.tables where table_name like 'holdfast%'"

async function remove(deployment: Deployment, verb: 'truncate table' | 'drop table'): Promise<unknown> {
  if (deployment.scenario.store === 'redis') return redisCli(deployment.storeServer.port, 'flushall')
  if (deployment.scenario.store === 'postgres') {
    // One table at a time, as the tools do it.
    for (const { name } of (await deployment.pool.query(TABLES)).rows)
      await deployment.pool.query(`${verb} ${name} cascade`)
    return
  }
  if (deployment.scenario.store === 'mongodb') {
    const client = (deployment.storeServer as MongodbServer).client()
    for (const one of await client.db('app').collections())
      await (verb === 'drop table' ? one.drop() : one.deleteMany())
    return client.close()
  }
  const pool = (deployment.storeServer as MysqlServer).pool({ database: 'app' })
  for (const { name } of (await pool.query(TABLES))[0] as { name: string }[]) await pool.query(`${verb} ${name}`)
  return pool.end()
}

defineEventTests(
  'migration',
  'lost tables are repaired and reported',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const [old] = await deployment.startTwo()
    await deployment.runUnsafeStep(() => remove(deployment, 'truncate table'))
    await deployment.runUnsafeStep(() => remove(deployment, 'drop table'))
    await deployment.expectProgressIn(await deployment.start())
    await old.stop()
  },
)
