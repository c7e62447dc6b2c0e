// Runs the conformance suite on real Redis servers. Its cases run concurrently, each with its own prefix.
import { afterAll, beforeAll, describe, vi } from 'vitest'
import { redisStore } from '../../../src/stores/redis/index.js'
import { realSleep } from '../../servers/waiting.js'
import { defineServerConformanceTests } from '../../testing/conformance/on-server.js'
import { extendedConformance } from '../../testing/conformance/renewed-ttl.js'
import type { ConnectedClient } from './clients.js'

export function defineConformanceTests<Servers extends { stop(): Promise<void> }>(
  name: string,
  start: () => Promise<Servers>,
  connect: (servers: Servers) => Promise<ConnectedClient>,
  cases = extendedConformance,
): void {
  vi.setConfig({ maxConcurrency: 40 })
  describe.concurrent(name, () => {
    let servers: Servers
    let connected: ConnectedClient
    let caseCount = 0

    beforeAll(async () => {
      servers = await start()
      connected = await connect(servers)
    })
    afterAll(async () => {
      await connected?.close()
      await servers?.stop()
    })

    defineServerConformanceTests({
      name,
      create() {
        // `prune` covers all keys of a store, so cases must not share a prefix.
        const prefix = `case ${caseCount++}:`
        const store = redisStore(connected.client, { prefix })
        return {
          store,
          open: () => redisStore(connected.client, { prefix }),
          passMs: realSleep,
          ttlMs: 4_000,
          prune: () => store.prune({ olderThanMs: 0 }),
        }
      },
      cases,
      complete: true,
    })
  })
}
