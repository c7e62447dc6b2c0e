// Other data fills Redis for longer than a ttl. New work is refused, and work that has begun keeps its leases.
import { expect } from 'vitest'
import { redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { now } from './feature.js'
import { WITHIN_MS } from './process.js'
import { everyday } from './stage.js'
import { storesOf } from './stores.js'

everyday(
  'full-server',
  'the leader stays, and new work resumes afterwards',
  storesOf(['redis'], ['quorum']),
  async (stage) => {
    await stage.startTwo()
    const limitTo = (bytes: string) =>
      Promise.all(stage.servers.members.map(({ port }) => redisCli(port, 'config', 'set', 'maxmemory', bytes)))
    await limitTo('1')
    const expiredMs = now() + stage.ttlMs
    const leads = () =>
      stage.lines.some(({ feature, type, at }) => feature === 'elect' && type === 'done' && at > expiredMs)
    await waitUntil('work of the leader after a ttl', leads, WITHIN_MS)
    await limitTo('0')
    await stage.goesOn()
    if (stage.hasStalled) return
    for (const { stderr } of stage.processes) expect(stderr).not.toContain('HOLDFAST_LEASE_LOST')
  },
)
