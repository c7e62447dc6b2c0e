// Every answer of the store's server is 2.3 seconds late.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import { realSleep } from '../servers/waiting.js'
import { defineEventTests, defineFeatureEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { selectStores } from './stores.js'

defineEventTests(
  'slow-server',
  'work is safe on a slow server, and resumes',
  selectStores(['postgres', 'redis', 'mysql', 'etcd', 'nats', 'kubernetes'], ['mongodb']),
  async (stage) => {
    const proxies = (await stage.startTwo()).map((process) => process.proxyTo(stage.server))
    for (const proxy of proxies) proxy.slow(2_300, 'toClient')
    await realSleep(2 * stage.ttlMs)
    for (const proxy of proxies) proxy.heal()
  },
)

defineFeatureEventTests(
  'lock',
  'slow-server',
  'a lease with the default ttl is kept, and a new process gets one in a single attempt',
  selectStores(['postgres', 'mysql', 'etcd', 'nats', 'kubernetes'], ['redis', 'mongodb']),
  async (stage) => {
    const ttlMs = 30_000
    const disturb = (proxy: TcpProxy) => proxy.slow(2_300, 'toClient')
    const holder = await stage.start({ ttlMs })
    await stage.expectProgress()
    disturb(holder.proxyTo(stage.server))
    const slowSince = nowMs()
    const brief = await stage.start({ ttlMs, tenant: 'cron', shortLife: true, triesOnly: true, disturb })
    await brief.expectCleanExit()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await stage.expectProgress(undefined, slowSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    // On MySQL, a call that opens a connection takes four round trips, so its retries can time out for over 5 seconds.
    const allowed =
      stage.scenario.store === 'mysql' ? /^.*\[HOLDFAST_STORE_(FAILING|RECOVERED)\].*\n(\(Use .*\n)?/gm : ''
    if (!stage.hasStalled) expect([holder.stderr.replace(allowed, ''), brief.stderr]).toEqual(['', ''])
    holder.proxyTo(stage.server).heal()
    await holder.stop()
  },
)
