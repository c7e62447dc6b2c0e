// The Redis store under the whole suite, on a client that sends each command twice and gives the second answer.
import { conformance } from '../../../../src/testing/index.js'
import { RedisServer } from '../../../servers/redis.js'
import { repeatingClient } from '../clients.js'
import { redisConformance } from '../conformance.js'

redisConformance(
  'redis, each command sent twice',
  () => RedisServer.start(),
  ({ port }) => repeatingClient(port),
  // Sent again, a handover finds the old claim ended, and cannot tell that it had expired before. Its work was over by
  // then.
  conformance.filter(({ id }) => id !== 'G4-handover-of-an-expired-claim'),
)
