// @module-tag soak/everyday
// On Postgres and Redis, a replica is promoted while the old primary is still running, so for a while the processes
// write to different servers. MongoDB's primary steps down first, so there all guarantees hold throughout.
import { electPrimary, type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { type Deployment, defineEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { selectStores } from './stores.js'

/** `url` is set only if the replica will also become the application's database. */
async function startReplica({ scenario, servers }: Deployment) {
  if (scenario.store === 'postgres') {
    const replica = await PostgresServer.start({ standbyOf: { primary: servers.postgres, name: 'standby' } })
    return { replica, url: replica.url, promote: () => replica.promote() }
  }

  const replica = await RedisServer.startReplicaOf(servers.redis)
  return { replica, url: undefined, promote: () => redisCli(replica.port, 'replicaof', 'no', 'one') }
}

defineEventTests(
  'planned-failover',
  'work continues when a replica is promoted and the processes move to it one at a time',
  selectStores(['postgres', 'redis'], []),
  async (deployment) => {
    const [firstToMove, lastToMove] = await deployment.startTwo()
    const { replica, url, promote } = await startReplica(deployment)
    await deployment.adoptServer(replica, url)

    await deployment.runUnsafeStep(async () => {
      await promote()
      await firstToMove.redirect(deployment.storeServer, replica)

      // Each process now works against its own primary.
      await Promise.all([deployment.expectProgressIn(firstToMove), deployment.expectProgressIn(lastToMove)])
      await lastToMove.redirect(deployment.storeServer, replica)
    })
  },
)

defineEventTests(
  'planned-failover',
  'work continues after each of two stepdowns of the primary',
  selectStores([], ['mongodb']),
  async (deployment) => {
    const members = deployment.servers.members as MongodbServer[]
    await deployment.startTwo(REPLICA_SET_SETTINGS)

    for (const _ of [1, 2]) {
      const primary = await waitForPrimary(members)
      // The command can fail, so it is retried. After it succeeds, the member cannot be elected for 60 seconds.
      await waitUntil('a stepdown', () => primary.adminCommand({ replSetStepDown: 60 }).catch(() => false), 60_000)
      await electPrimary(members.filter((member) => member !== primary))
      await deployment.expectProgress()
    }
  },
)
