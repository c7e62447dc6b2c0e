// The Redis store under the whole suite on a Cluster of three masters, with ioredis and node-redis.

import { RedisCluster, RedisServer } from '../../../servers/redis.js'
import { clientKind } from '../clients.js'
import { redisConformance } from '../conformance.js'
import { topologyKinds } from '../topology-kinds.js'

for (const kind of topologyKinds) {
  redisConformance(
    `redis cluster, ${kind.name}`,
    () => RedisCluster.start(),
    (cluster) => kind.cluster(cluster),
  )
}

// A client that knows nothing of slots, on a Cluster behind one address.
redisConformance(
  'redis cluster behind one address, ioredis 6',
  () => RedisServer.clustered(),
  ({ port }) => clientKind('ioredis 6').standalone(port),
)
