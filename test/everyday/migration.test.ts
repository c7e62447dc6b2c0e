// A migration tool empties, then drops the tables that it does not know. On Redis, the database is flushed.
import type { MongodbServer } from '../servers/mongodb.js'
import type { MysqlServer } from '../servers/mysql.js'
import { redisCli } from '../servers/redis.js'
import { everyday, type Stage } from './stage.js'
import { storesOf } from './stores.js'

const TABLES = "select table_name as name from information_schema.tables where table_name like 'holdfast%'"

async function remove(stage: Stage, verb: 'truncate table' | 'drop table'): Promise<unknown> {
  if (stage.scene.store === 'redis') return redisCli(stage.server.port, 'flushall')
  if (stage.scene.store === 'postgres') {
    // One table at a time, as the tools do it.
    for (const { name } of (await stage.pool.query(TABLES)).rows) await stage.pool.query(`${verb} ${name} cascade`)
    return
  }
  if (stage.scene.store === 'mongodb') {
    const client = (stage.server as MongodbServer).client()
    for (const one of await client.db('app').collections())
      await (verb === 'drop table' ? one.drop() : one.deleteMany())
    return client.close()
  }
  const pool = (stage.server as MysqlServer).pool({ database: 'app' })
  for (const { name } of (await pool.query(TABLES))[0] as { name: string }[]) await pool.query(`${verb} ${name}`)
  return pool.end()
}

everyday(
  'migration',
  'lost tables are repaired and reported',
  storesOf(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (stage) => {
    const [old] = await stage.startTwo()
    await stage.whileUnsafe(() => remove(stage, 'truncate table'))
    await stage.whileUnsafe(() => remove(stage, 'drop table'))
    await stage.worksIn(await stage.start())
    await old.stop()
  },
)
