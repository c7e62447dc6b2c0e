// Runs the conformance suite on a Postgres server, in real time. Each case has a table to itself while it runs, since
// pruning concerns all keys of a table. The tables are created in advance, because that would delay running cases.
import { afterAll, beforeAll, describe, vi } from 'vitest'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { realSleep } from '../../servers/waiting.js'
import { defineServerConformanceTests } from '../../testing/conformance/on-server.js'
import type { ConnectedClient } from './clients.js'

const CONCURRENT_CASES = 40

export function defineConformanceTests<Servers>(
  name: string,
  servers: { start(): Promise<Servers>; stop(servers: Servers): Promise<void> },
  connect: (servers: Servers) => ConnectedClient,
): void {
  vi.setConfig({ maxConcurrency: CONCURRENT_CASES })
  describe(name, () => {
    let runningServers: Servers
    let connected: ConnectedClient
    const freeTables = Array.from({ length: CONCURRENT_CASES }, (_, n) => `case_${n}`)

    beforeAll(async () => {
      runningServers = await servers.start()
      connected = connect(runningServers)
      for (const table of freeTables) await postgresStore(connected.client, { table }).install()
    })
    afterAll(async () => {
      await connected?.close()
      if (runningServers !== undefined) await servers.stop(runningServers)
    })

    defineServerConformanceTests({
      name,
      create() {
        const table = freeTables.pop()
        if (table === undefined) throw new Error('more concurrent cases than tables')

        const options = { ...connected.options, table }
        const store = postgresStore(connected.client, options)
        return {
          store,
          open: () => postgresStore(connected.client, options),
          passMs: realSleep,
          // Some cases leave only half a TTL for a call, which must be enough on a busy machine.
          ttlMs: 4_000,
          prune: () => store.prune({ olderThanMs: 0 }),
          close: () => freeTables.push(table),
        }
      },
      complete: true,
    })
  })
}
