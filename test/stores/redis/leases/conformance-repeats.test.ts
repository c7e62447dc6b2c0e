// The Redis store under the whole suite, on a client that sends each command twice and gives the second answer.
import { conformance } from '../../../../src/testing/index.js'
import { RedisServer } from '../../../servers/redis.js'
import { connectRepeatingClient } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

defineConformanceTests(
  'redis, each command sent twice',
  () => RedisServer.start(),
  ({ port }) => connectRepeatingClient(port),
  // Sent again, a handover finds the old claim ended, and cannot tell that it had expired before. Its work was over by
  // then.
  conformance.filter(({ id }) => id !== 'G4-handover-of-an-expired-claim'),
)
