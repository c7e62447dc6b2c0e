// The address of the store's server moves to a new primary. Open connections stay on the old one, which only reads.
// The new primary has every confirmed write, so all guarantees hold throughout.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'vitest'
import { electPrimary, type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import type { MysqlServer } from '../servers/mysql.js'
import { PostgresServer } from '../servers/postgres.js'
import { hasReplicationInfo, RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { type Deployment, defineEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { copyMysql } from './dumps.js'
import { type Server, startMysql } from './servers.js'
import { selectStores } from './stores.js'

/** Postgres restarts to become a standby. The processes connect to it again before the address moves. */
async function switchPostgres(deployment: Deployment): Promise<Server> {
  const old = deployment.servers.postgres
  const next = await PostgresServer.start({ standbyOf: { primary: old, name: 'standby' } })
  await deployment.adoptServer(next, next.url)
  const untilRow = (text: string) => waitUntil(text, async () => (await old.sql(text)).length > 0)
  await untilRow("select from pg_stat_replication where state = 'streaming'")
  await old.sql(`alter system set primary_conninfo = 'host=127.0.0.1 port=${next.port} user=postgres'`)
  writeFileSync(join(old.folder, 'data', 'standby.signal'), '')
  await old.restart()
  await next.promote()
  await untilRow("select from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()")
  return next
}

async function switchRedis(deployment: Deployment): Promise<Server> {
  const replica = await RedisServer.startReplicaOf(deployment.storeServer)
  await deployment.adoptServer(replica)
  expect(await redisCli(deployment.storeServer.port, 'failover')).toBe('OK')
  await waitUntil('the promotion', () => hasReplicationInfo(replica, 'role:master'))
  return replica
}

async function switchMysql(deployment: Deployment): Promise<Server> {
  const [old, next] = [deployment.storeServer as MysqlServer, await startMysql()]
  await deployment.adoptServer(next)
  const pool = old.pool()
  await pool.query('set global read_only = on').finally(() => pool.end())
  expect(await copyMysql(old, next, '--routines')).toBe('')
  return next
}

/** The driver learns the members' own addresses at its first connection. */
async function switchMongodb({ servers }: Deployment): Promise<Server> {
  const members = servers.members as MongodbServer[]
  const old = await waitForPrimary(members)
  await electPrimary(members.filter((member) => member !== old))
  return await waitForPrimary(members)
}

const SCENES = {
  postgres: { switchOver: switchPostgres, settings: {} },
  redis: { switchOver: switchRedis, settings: {} },
  // Root could write to a read-only server.
  mysql: { switchOver: switchMysql, settings: { user: 'app' } },
  mongodb: { switchOver: switchMongodb, settings: REPLICA_SET_SETTINGS },
}

defineEventTests(
  'failover-at-one-address',
  'work resumes on the new primary',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const { switchOver, settings } = SCENES[deployment.scenario.store as keyof typeof SCENES]
    const both = await deployment.startTwo(settings)
    deployment.storeAddress.moveTo(await switchOver(deployment))
    await deployment.expectProgressInAll(both)
  },
)
