// The store's server is killed, and comes back with what its default settings keep. For Redis that is an old snapshot.
import { type RedisServer, redisCli } from '../servers/redis.js'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

defineEventTests(
  'server-restart',
  'a long outage is reported, and work resumes',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd']),
  async (stage) => {
    await stage.startTwo()
    const isRedis = stage.scenario.store === 'redis'
    if (isRedis) await redisCli(stage.server.port, 'save')
    await stage.expectProgress()
    const server = stage.server as RedisServer
    await server.kill()
    await stage.expectRequiredWarnings()
    await server.start()
  },
)
