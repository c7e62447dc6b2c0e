// Other data fills Redis for longer than a ttl. New work is refused, and work that has begun keeps its leases.
import { expect } from 'vitest'
import { redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { WAIT_TIMEOUT_MS } from './process.js'
import { selectStores } from './stores.js'

defineEventTests(
  'full-server',
  'the leader stays, and new work resumes afterwards',
  selectStores(['redis'], ['quorum']),
  async (stage) => {
    await stage.startTwo()
    const limitTo = (bytes: string) =>
      Promise.all(stage.servers.members.map(({ port }) => redisCli(port, 'config', 'set', 'maxmemory', bytes)))
    await limitTo('1')
    const expiredMs = nowMs() + stage.ttlMs
    const leads = () =>
      stage.lines.some(({ feature, type, at }) => feature === 'elect' && type === 'done' && at > expiredMs)
    await waitUntil('work of the leader after a ttl', leads, WAIT_TIMEOUT_MS)
    await limitTo('0')
    await stage.expectProgress()
    if (stage.hasStalled) return
    for (const { stderr } of stage.processes) expect(stderr).not.toContain('HOLDFAST_LEASE_LOST')
  },
)
