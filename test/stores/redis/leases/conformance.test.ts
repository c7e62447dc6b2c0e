// The Redis store under the whole suite on one server, with ioredis.

import { RedisServer } from '../../../servers/redis.js'
import { clientKind } from '../clients.js'
import { redisConformance } from '../conformance.js'

redisConformance(
  'redis, ioredis 6',
  () => RedisServer.start(),
  ({ port }) => clientKind('ioredis 6').standalone(port),
)
