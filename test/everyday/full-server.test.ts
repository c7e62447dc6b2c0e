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
  async (deployment) => {
    await deployment.startTwo()
    const limitTo = (bytes: string) =>
      Promise.all(deployment.servers.members.map(({ port }) => redisCli(port, 'config', 'set', 'maxmemory', bytes)))
    await limitTo('1')
    const expiredMs = nowMs() + deployment.ttlMs
    const leads = () =>
      deployment.lines.some(({ feature, type, atMs }) => feature === 'elect' && type === 'done' && atMs > expiredMs)
    await waitUntil('work of the leader after a ttl', leads, WAIT_TIMEOUT_MS)
    await limitTo('0')
    await deployment.expectProgress()
    if (deployment.hasStalled) return
    for (const { stderr } of deployment.processes) expect(stderr).not.toContain('HOLDFAST_LEASE_LOST')
  },
)
