// Every process makes one call of each feature and exits, as under cron or on a serverless platform.
import { expect } from 'vitest'
import { realSleep } from '../servers/waiting.js'
import { defineEventTests, defineFeatureEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { selectStores } from './stores.js'

defineEventTests(
  'short-lived-processes',
  'processes that make one call each get the work done',
  selectStores(['postgres', 'redis', 'mysql', 'etcd', 'nats', 'kubernetes'], ['mongodb']),
  async (deployment) => {
    const live = async (isAlone = false) => (await deployment.start({ isShortLived: true, isAlone })).expectCleanExit()
    await Promise.all([live(), live()])
    const sinceMs = nowMs()
    await live(true)
    expect(deployment.idleJobs(sinceMs)).toEqual([])
  },
)

defineFeatureEventTests(
  'lock',
  'short-lived-processes',
  'a single attempt gets the key of a holder that crashed two ttls ago, and skips a holder that lives',
  selectStores(['nats', 'kubernetes'], ['postgres', 'redis', 'mysql', 'mongodb', 'etcd']),
  async (deployment) => {
    const live = async () => {
      const process = await deployment.start({ isShortLived: true })
      await process.expectCleanExit()
      return process.lines.filter(({ type, job }) => type === 'done' && job === 'import').length
    }
    const holder = await deployment.start()
    await deployment.expectProgress()
    expect(await live()).toBe(0)
    await holder.stop()
    const ttlMs = 3_000
    const crashing = await deployment.start({ ttlMs })
    await deployment.expectProgress()
    await crashing.kill()
    await realSleep(2 * ttlMs)
    expect(await live()).toBe(1)
  },
)
