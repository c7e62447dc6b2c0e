// @module-tag soak/everyday
// The store's address moves to a new primary, as a provider's primary endpoint does. Open connections stay on the old
// primary, which is now read-only. The new primary has every confirmed write, so all guarantees hold throughout.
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

/**
 * The old primary restarts as a standby of the new one. The address moves only after a client has reconnected to the
 * old primary, so that there are open connections to a read-only server.
 */
async function switchPostgres(deployment: Deployment): Promise<Server> {
  const oldPrimary = deployment.servers.postgres
  const newPrimary = await PostgresServer.start({ standbyOf: { primary: oldPrimary, name: 'standby' } })
  await deployment.adoptServer(newPrimary, newPrimary.url)
  const waitForRow = (sql: string) => waitUntil(sql, async () => (await oldPrimary.sql(sql)).length > 0)
  await waitForRow("select from pg_stat_replication where state = 'streaming'")

  // With `standby.signal`, Postgres starts as a standby of the server in `primary_conninfo`.
  await oldPrimary.sql(`alter system set primary_conninfo = 'host=127.0.0.1 port=${newPrimary.port} user=postgres'`)
  writeFileSync(join(oldPrimary.folder, 'data', 'standby.signal'), '')
  await oldPrimary.restart()
  await newPrimary.promote()

  await waitForRow("select from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()")
  return newPrimary
}

async function switchRedis(deployment: Deployment): Promise<Server> {
  const replica = await RedisServer.startReplicaOf(deployment.storeServer)
  await deployment.adoptServer(replica)

  // FAILOVER pauses writes until the replica has caught up, and then swaps the roles.
  expect(await redisCli(deployment.storeServer.port, 'failover')).toBe('OK')
  await waitUntil('the promotion', () => hasReplicationInfo(replica, 'role:master'))
  return replica
}

/** Makes the old primary read-only, and copies its data to a new server. */
async function switchMysql(deployment: Deployment): Promise<Server> {
  const oldPrimary = deployment.storeServer as MysqlServer
  const newPrimary = await startMysql()
  await deployment.adoptServer(newPrimary)

  const pool = oldPrimary.pool()
  await pool.query('set global read_only = on').finally(() => pool.end())
  const restoreErrors = await copyMysql(oldPrimary, newPrimary, '--routines')
  expect(restoreErrors).toBe('')
  return newPrimary
}

/** The driver discovers the members' own addresses on its first connection. */
async function switchMongodb({ servers }: Deployment): Promise<Server> {
  const members = servers.members as MongodbServer[]
  const oldPrimary = await waitForPrimary(members)
  await electPrimary(members.filter((member) => member !== oldPrimary))
  return await waitForPrimary(members)
}

/** Each `switchOver` promotes another server, and returns it. */
const FAILOVERS = {
  postgres: { switchOver: switchPostgres, settings: {} },
  redis: { switchOver: switchRedis, settings: {} },
  // Root could write to a read-only server.
  mysql: { switchOver: switchMysql, settings: { user: 'app' } },
  mongodb: { switchOver: switchMongodb, settings: REPLICA_SET_SETTINGS },
}

defineEventTests(
  'failover-at-one-address',
  "every process resumes work after the store's address moves to a new primary",
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const { switchOver, settings } = FAILOVERS[deployment.scenario.store as keyof typeof FAILOVERS]
    const processes = await deployment.startTwo(settings)

    const newPrimary = await switchOver(deployment)
    deployment.storeAddress.moveTo(newPrimary)

    await deployment.expectProgressInAll(processes)
  },
)
