// The Redis store under the whole suite on one server, with ioredis and node-redis.

import { RedisServer } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { redisConformance } from '../conformance.js'

for (const kind of clientKinds) {
  redisConformance(
    `redis, ${kind.name}`,
    () => RedisServer.start(),
    ({ port }) => kind.standalone(port),
  )
}
