// Runs the conformance suite on a Postgres server, in real time. Each case has a table to itself while it runs, since
// pruning concerns all keys of a table. The tables are created in advance, because that would delay running cases.
import { afterAll, beforeAll, describe, vi } from 'vitest'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { realSleep } from '../../servers/waiting.js'
import { defineServerConformanceTests } from '../../testing/conformance/on-server.js'
import type { ConnectedClient } from './clients.js'

const SIDE_BY_SIDE = 40

export function defineConformanceTests<Servers>(
  name: string,
  servers: { start(): Promise<Servers>; stop(servers: Servers): Promise<void> },
  connect: (servers: Servers) => ConnectedClient,
): void {
  vi.setConfig({ maxConcurrency: SIDE_BY_SIDE })
  describe(name, () => {
    let running: Servers
    let connected: ConnectedClient
    const tables = Array.from({ length: SIDE_BY_SIDE }, (_, n) => `case_${n}`)
    beforeAll(async () => {
      running = await servers.start()
      connected = connect(running)
      for (const table of tables) await postgresStore(connected.client, { table }).install()
    })
    afterAll(async () => {
      await connected?.close()
      if (running !== undefined) await servers.stop(running)
    })
    defineServerConformanceTests({
      name,
      create() {
        const table = tables.pop()
        if (table === undefined) throw new Error('more cases side by side than tables')
        const own = { ...connected.options, table }
        const store = postgresStore(connected.client, own)
        return {
          store,
          open: () => postgresStore(connected.client, own),
          passMs: realSleep,
          // Some cases leave only half a ttl for a call, which must be enough on a busy machine.
          ttlMs: 4_000,
          prune: () => store.prune({ olderThanMs: 0 }),
          close: () => tables.push(table),
        }
      },
      complete: true,
    })
  })
}
