// A replica is promoted while the old primary still runs. For a while, processes write to both servers.
// The primary of MongoDB steps down first, so there every guarantee holds throughout.
import { electPrimary, type MongodbServer, waitForPrimary } from '../servers/mongodb.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { type Deployment, defineEventTests, REPLICA_SET_SETTINGS } from './deployment.js'
import { selectStores } from './stores.js'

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
  'work goes on at the new primary',
  selectStores(['postgres', 'redis'], []),
  async (deployment) => {
    const [early, late] = await deployment.startTwo()
    const { replica, url, promote } = await startReplica(deployment)
    await deployment.adoptServer(replica, url)
    await deployment.runUnsafeStep(async () => {
      await promote()
      await early.redirect(deployment.storeServer, replica)
      await Promise.all([deployment.expectProgressIn(early), deployment.expectProgressIn(late)])
      await late.redirect(deployment.storeServer, replica)
    })
  },
)

defineEventTests(
  'planned-failover',
  'work goes on after each of two stepdowns',
  selectStores([], ['mongodb']),
  async (deployment) => {
    const members = deployment.servers.members as MongodbServer[]
    await deployment.startTwo(REPLICA_SET_SETTINGS)
    for (const _ of [1, 2]) {
      const primary = await waitForPrimary(members)
      await waitUntil('a stepdown', () => primary.adminCommand({ replSetStepDown: 60 }).catch(() => false), 60_000)
      await electPrimary(members.filter((member) => member !== primary))
      await deployment.expectProgress()
    }
  },
)
