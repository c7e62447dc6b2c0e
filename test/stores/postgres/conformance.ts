// Runs the conformance suite on a Postgres server, in real time. The cases run concurrently, each with its own table,
// since pruning concerns all keys of a table.
import { afterAll, beforeAll, describe, it, vi } from 'vitest'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { runConformance } from '../../../src/testing/index.js'
import { pass } from '../../servers/postgres.js'
import { ownConformance } from '../../testing/conformance/renewed-ttl.js'
import type { Connected } from './clients.js'

export function postgresConformance<Servers>(
  name: string,
  servers: { start(): Promise<Servers>; stop(servers: Servers): Promise<void> },
  connect: (servers: Servers) => Connected,
  ttlMs = 1_500,
): void {
  vi.setConfig({ maxConcurrency: 40 })
  describe(name, () => {
    let running: Servers
    let connected: Connected
    let cases = 0
    beforeAll(async () => {
      running = await servers.start()
      connected = connect(running)
    })
    afterAll(async () => {
      await connected?.close()
      if (running !== undefined) await servers.stop(running)
    })
    runConformance({
      cases: ownConformance,
      describe,
      it: it.concurrent,
      name,
      create() {
        const own = { ...connected.options, table: `case_${cases++}` }
        const store = postgresStore(connected.client, own)
        return {
          store,
          open: () => postgresStore(connected.client, own),
          passMs: pass,
          ttlMs,
          prune: () => store.prune({ olderThanMs: 0 }),
        }
      },
      complete: true,
    })
  })
}
