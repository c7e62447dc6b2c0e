// Every process makes one call of each feature and exits, as under cron or on a serverless platform.
import { expect } from 'vitest'
import { now } from './feature.js'
import { everyday } from './stage.js'

everyday(
  'short-lives',
  'processes that make one call each get the work done',
  ['postgres', 'redis', 'mysql', 'etcd', 'nats', 'kubernetes'],
  async (stage) => {
    const live = async () => (await stage.start({ shortLife: true })).exited()
    await Promise.all([live(), live()])
    const since = now()
    await live()
    expect(stage.idleJobs(since)).toEqual([])
  },
)
