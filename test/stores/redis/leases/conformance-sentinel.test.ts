// The Redis store under the whole suite on a primary that is found through Sentinel, with ioredis and node-redis.

import { RedisReplication } from '../../../servers/redis.js'
import { redisConformance } from '../conformance.js'
import { topologyKinds } from '../topology-kinds.js'

for (const kind of topologyKinds) {
  redisConformance(
    `redis through Sentinel, ${kind.name}`,
    () => RedisReplication.start(),
    (replication) => kind.sentinel(replication),
  )
}
