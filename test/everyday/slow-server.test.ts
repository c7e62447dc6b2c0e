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
  async (deployment) => {
    const proxies = (await deployment.startTwo()).map((process) => process.proxyTo(deployment.storeServer))
    for (const proxy of proxies) proxy.slow(2_300, 'toClient')
    await realSleep(2 * deployment.ttlMs)
    for (const proxy of proxies) proxy.heal()
  },
)

defineFeatureEventTests(
  'lock',
  'slow-server',
  'a lease with the default ttl is kept, and a new process gets one in a single attempt',
  selectStores(['postgres', 'mysql', 'etcd', 'nats', 'kubernetes'], ['redis', 'mongodb']),
  async (deployment) => {
    const ttlMs = 30_000
    const injectFault = (proxy: TcpProxy) => proxy.slow(2_300, 'toClient')
    const holder = await deployment.start({ ttlMs })
    await deployment.expectProgress()
    injectFault(holder.proxyTo(deployment.storeServer))
    const slowSince = nowMs()
    const brief = await deployment.start({ ttlMs, tenant: 'cron', isShortLived: true, onlyTryHold: true, injectFault })
    await brief.expectCleanExit()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await deployment.expectProgress(undefined, slowSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    // On MySQL, a call that opens a connection takes four round trips, so its retries can time out for over 5 seconds.
    const allowed =
      deployment.scenario.store === 'mysql' ? /^.*\[HOLDFAST_STORE_(FAILING|RECOVERED)\].*\n(\(Use .*\n)?/gm : ''
    if (!deployment.hasStalled) expect([holder.stderr.replace(allowed, ''), brief.stderr]).toEqual(['', ''])
    holder.proxyTo(deployment.storeServer).heal()
    await holder.stop()
  },
)
