// The Redis store under the whole suite on one server, with each client but the latest ioredis.

import { RedisServer } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

for (const kind of clientKinds.filter(({ name }) => name !== 'ioredis 6')) {
  defineConformanceTests(
    `redis, ${kind.name}`,
    () => RedisServer.start(),
    ({ port }) => kind.standalone(port),
  )
}
