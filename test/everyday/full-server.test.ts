// @module-tag soak/everyday
// Redis is out of memory for longer than a TTL, as if other data had filled it. It rejects new work, but work that has
// already started keeps its leases.
import { expect } from 'vitest'
import { redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { WAIT_TIMEOUT_MS } from './process.js'
import { selectStores } from './stores.js'

defineEventTests(
  'full-server',
  'the leader keeps its lease while Redis is out of memory, and all work resumes afterwards',
  selectStores(['redis'], ['quorum']),
  async (deployment) => {
    await deployment.startTwo()
    const setMaxMemory = (bytes: string) =>
      Promise.all(deployment.servers.members.map(({ port }) => redisCli(port, 'config', 'set', 'maxmemory', bytes)))

    await setMaxMemory('1')
    const afterOneTtlMs = nowMs() + deployment.ttlMs
    const leaderStillWorks = () =>
      deployment.lines.some(({ feature, type, atMs }) => feature === 'elect' && type === 'done' && atMs > afterOneTtlMs)
    await waitUntil('work of the leader after a TTL', leaderStillWorks, WAIT_TIMEOUT_MS)

    await setMaxMemory('0') // no limit
    await deployment.expectProgress()

    // A stalled process can lose its leases whatever the server does.
    if (deployment.hasStalled) return
    for (const { stderr } of deployment.processes) expect(stderr).not.toContain('HOLDFAST_LEASE_LOST')
  },
)
