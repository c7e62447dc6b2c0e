// A migration tool empties, then drops the tables that it does not know. On Redis, the database is flushed.
import type { MongodbServer } from '../servers/mongodb.js'
import type { MysqlServer } from '../servers/mysql.js'
import { redisCli } from '../servers/redis.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const TABLES = "select table_name as name from information_schema.tables where table_name like 'holdfast%'"

async function remove(stage: Deployment, verb: 'truncate table' | 'drop table'): Promise<unknown> {
  if (stage.scenario.store === 'redis') return redisCli(stage.server.port, 'flushall')
  if (stage.scenario.store === 'postgres') {
    // One table at a time, as the tools do it.
    for (const { name } of (await stage.pool.query(TABLES)).rows) await stage.pool.query(`${verb} ${name} cascade`)
    return
  }
  if (stage.scenario.store === 'mongodb') {
    const client = (stage.server as MongodbServer).client()
    for (const one of await client.db('app').collections())
      await (verb === 'drop table' ? one.drop() : one.deleteMany())
    return client.close()
  }
  const pool = (stage.server as MysqlServer).pool({ database: 'app' })
  for (const { name } of (await pool.query(TABLES))[0] as { name: string }[]) await pool.query(`${verb} ${name}`)
  return pool.end()
}

defineEventTests(
  'migration',
  'lost tables are repaired and reported',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (stage) => {
    const [old] = await stage.startTwo()
    await stage.runUnsafeStep(() => remove(stage, 'truncate table'))
    await stage.runUnsafeStep(() => remove(stage, 'drop table'))
    await stage.expectProgressIn(await stage.start())
    await old.stop()
  },
)
