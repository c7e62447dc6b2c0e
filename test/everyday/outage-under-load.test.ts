// The database is down for longer than a follower may lag, while more reads arrive than it could answer.
import { waitUntil } from '../servers/waiting.js'
import { defineFeatureEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'

defineFeatureEventTests(
  'cache-under-load',
  'outage-under-load',
  'hits come back after an outage',
  ['postgres'],
  async (deployment) => {
    await deployment.start()
    await deployment.expectProgress()
    await deployment.servers.postgres.kill()
    await deployment.expectRequiredWarnings()
    await deployment.servers.postgres.start()
    await deployment.pool.query('update read_often set n = 1')
    const hasNewHits = (job: string) =>
      deployment.lines.some((line) => line.job === job && line.type === 'done' && line.lowestValue === 1)
    await waitUntil('hits with the new rows', () => ['memory', 'redis'].every(hasNewHits), WAIT_TIMEOUT_MS)
  },
)
