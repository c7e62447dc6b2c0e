// Runs the conformance suite on one Redis server, with ioredis.
import { RedisServer } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

defineConformanceTests(
  'redis, ioredis 6',
  () => RedisServer.start(),
  ({ port }) => getClientKind('ioredis 6').standalone(port),
)
