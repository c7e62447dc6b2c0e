// The store's server is killed, and comes back with what its default settings keep. For Redis that is an old snapshot.
import { type RedisServer, redisCli } from '../servers/redis.js'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

defineEventTests(
  'server-restart',
  'a long outage is reported, and work resumes',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd']),
  async (deployment) => {
    await deployment.startTwo()
    const isRedis = deployment.scenario.store === 'redis'
    if (isRedis) await redisCli(deployment.storeServer.port, 'save')
    await deployment.expectProgress()
    const server = deployment.storeServer as RedisServer
    await server.kill()
    await deployment.expectRequiredWarnings()
    await server.start()
  },
)
