// One server of several accepts connections and never answers.
import { expect } from 'vitest'
import type { TcpProxy } from '../../src/testing/proxy.js'
import type { RedisServer } from '../servers/redis.js'
import { now } from './feature.js'
import { everyday, everydayOf, TTL_MS } from './stage.js'

everyday('silent-member', 'a healthy majority serves old and new processes', ['quorum'], async (stage) => {
  const [old] = await stage.startTwo()
  await (stage.server as RedisServer).freeze()
  await stage.worksIn(await stage.start())
  await stage.goesOn(undefined, now() + TTL_MS)
  await old.stop()
})

everydayOf(
  'lock',
  'silent-member',
  'a lease is kept, and the first call of a new process is served',
  ['etcd', 'nats'],
  async (stage) => {
    const ttlMs = 30_000
    const disturb = (proxy: TcpProxy) => proxy.hang()
    const holder = await stage.start({ ttlMs })
    await stage.goesOn()
    disturb(holder.proxyTo(stage.server))
    const silentSince = now()
    const brief = await stage.start({ ttlMs, tenant: 'cron', shortLife: true, triesOnly: true, disturb })
    await brief.exited()
    expect(brief.lines).toMatchObject([{ type: 'done', job: 'import' }])
    await stage.goesOn(undefined, silentSince + ttlMs)
    const imports = holder.lines.filter(({ job }) => job === 'import')
    expect(new Set(imports.map(({ token }) => token)).size).toBe(1)
    await holder.stop()
  },
)
