// The database is down for longer than a follower may lag, while more reads arrive than it could answer.
import { waitUntil } from '../servers/waiting.js'
import { defineFeatureEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'

defineFeatureEventTests(
  'cache-under-load',
  'outage-under-load',
  'hits come back after an outage',
  ['postgres'],
  async (stage) => {
    await stage.start()
    await stage.expectProgress()
    await stage.servers.postgres.kill()
    await stage.expectRequiredWarnings()
    await stage.servers.postgres.start()
    await stage.pool.query('update read_often set n = 1')
    const hasNewHits = (job: string) =>
      stage.lines.some((line) => line.job === job && line.type === 'done' && line.lowest === 1)
    await waitUntil('hits with the new rows', () => ['memory', 'redis'].every(hasNewHits), WAIT_TIMEOUT_MS)
  },
)
