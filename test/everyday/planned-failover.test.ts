// A replica is promoted while the old primary still runs. For a while, processes write to both servers.
// The primary of MongoDB steps down first, so there every guarantee holds throughout.
import { elect, type MongodbServer, primaryOf } from '../servers/mongodb.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { everyday, ON_REPLICA_SET, type Stage } from './stage.js'
import { storesOf } from './stores.js'

async function startReplica({ scene, servers }: Stage) {
  if (scene.store === 'postgres') {
    const replica = await PostgresServer.start({ standbyOf: { primary: servers.postgres, name: 'standby' } })
    return { replica, url: replica.url, promote: () => replica.promote() }
  }
  const replica = await RedisServer.replicaOf(servers.redis)
  return { replica, url: undefined, promote: () => redisCli(replica.port, 'replicaof', 'no', 'one') }
}

everyday('planned-failover', 'work goes on at the new primary', storesOf(['postgres', 'redis'], []), async (stage) => {
  const [early, late] = await stage.startTwo()
  const { replica, url, promote } = await startReplica(stage)
  await stage.adopt(replica, url)
  await stage.whileUnsafe(async () => {
    await promote()
    await early.redirect(stage.server, replica)
    await Promise.all([stage.worksIn(early), stage.worksIn(late)])
    await late.redirect(stage.server, replica)
  })
})

everyday('planned-failover', 'work goes on after each of two stepdowns', storesOf([], ['mongodb']), async (stage) => {
  const members = stage.servers.members as MongodbServer[]
  await stage.startTwo(ON_REPLICA_SET)
  for (const _ of [1, 2]) {
    const primary = await primaryOf(members)
    await waitUntil('a stepdown', () => primary.admin({ replSetStepDown: 60 }).catch(() => false), 60_000)
    await elect(members.filter((member) => member !== primary))
    await stage.goesOn()
  }
})
