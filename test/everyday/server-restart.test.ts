// @module-tag soak/everyday
// The store's server is killed, and restarts with the data that its default settings persist. For Redis, that is an
// old snapshot.
import { type RedisServer, redisCli } from '../servers/redis.js'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

defineEventTests(
  'server-restart',
  'a long outage of the store is reported, and work resumes after its server restarts',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd']),
  async (deployment) => {
    await deployment.startTwo()
    const isRedis = deployment.scenario.store === 'redis'
    if (isRedis) await redisCli(deployment.storeServer.port, 'save')
    await deployment.expectProgress() // This work is missing from the snapshot.

    // The servers of all these stores have `kill` and `start`.
    const server = deployment.storeServer as RedisServer
    await server.kill()
    await deployment.expectRequiredWarnings()
    await server.start()
  },
)
