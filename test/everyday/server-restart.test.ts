// The store's server is killed, and comes back with what its default settings keep. For Redis that is an old snapshot.
import { type RedisServer, redisCli } from '../servers/redis.js'
import { everyday } from './stage.js'
import { storesOf } from './stores.js'

everyday(
  'server-restart',
  'a long outage is reported, and work resumes',
  storesOf(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd']),
  async (stage) => {
    await stage.startTwo()
    const isRedis = stage.scene.store === 'redis'
    if (isRedis) await redisCli(stage.server.port, 'save')
    await stage.goesOn()
    const server = stage.server as RedisServer
    await server.kill()
    await stage.saysSo()
    await server.start()
  },
)
