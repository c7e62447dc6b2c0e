// Postgres is down for longer than a cache's follower may lag, while more reads arrive than it could serve. The caches
// must refill afterwards, although every read is then a miss.
import { waitUntil } from '../servers/waiting.js'
import { defineFeatureEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'

defineFeatureEventTests(
  'cache-under-load',
  'outage-under-load',
  'caches under heavy load serve hits with current rows after a database outage',
  ['postgres'],
  async (deployment) => {
    await deployment.start()
    await deployment.expectProgress()

    // The outage lasts until a follower has warned that it is failing.
    await deployment.servers.postgres.kill()
    await deployment.expectRequiredWarnings()
    await deployment.servers.postgres.start()
    await deployment.pool.query('update read_often set n = 1') // Every row had 0 until now.

    const hasNewHits = (job: string) =>
      deployment.lines.some((line) => line.job === job && line.type === 'done' && line.lowestValue === 1)
    await waitUntil('hits with the new rows', () => ['memory', 'redis'].every(hasNewHits), WAIT_TIMEOUT_MS)
  },
)
