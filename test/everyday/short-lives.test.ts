// Every process makes one call of each feature and exits, as under cron or on a serverless platform.
import { expect } from 'vitest'
import { realSleep } from '../servers/waiting.js'
import { now } from './feature.js'
import { everyday, everydayOf } from './stage.js'
import { storesOf } from './stores.js'

everyday(
  'short-lives',
  'processes that make one call each get the work done',
  storesOf(['postgres', 'redis', 'mysql', 'etcd', 'nats', 'kubernetes'], ['mongodb']),
  async (stage) => {
    const live = async (isAlone = false) => (await stage.start({ shortLife: true, isAlone })).exited()
    await Promise.all([live(), live()])
    const since = now()
    await live(true)
    expect(stage.idleJobs(since)).toEqual([])
  },
)

everydayOf(
  'lock',
  'short-lives',
  'a single attempt gets the key of a holder that crashed two ttls ago, and skips a holder that lives',
  storesOf(['nats', 'kubernetes'], ['postgres', 'redis', 'mysql', 'mongodb', 'etcd']),
  async (stage) => {
    const live = async () => {
      const process = await stage.start({ shortLife: true })
      await process.exited()
      return process.lines.filter(({ type, job }) => type === 'done' && job === 'import').length
    }
    const holder = await stage.start()
    await stage.goesOn()
    expect(await live()).toBe(0)
    await holder.stop()
    const ttlMs = 3_000
    const crashing = await stage.start({ ttlMs })
    await stage.goesOn()
    await crashing.kill()
    await realSleep(2 * ttlMs)
    expect(await live()).toBe(1)
  },
)
