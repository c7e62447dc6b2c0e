// Postgres crashes behind PgBouncer. Connecting still succeeds during the outage, and each transaction fails at `begin`.
import { waitUntil } from '../servers/waiting.js'
import { definePooledEventTest } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'

/** The size of the application's pool, which as many leaked connections would fill. */
const POOL_SIZE = 5

definePooledEventTest(
  ['lock', 'fence', 'once', 'webhooks'],
  'server-restart',
  "behind PgBouncer, every process's pool recovers from a crash of the server",
  async (deployment) => {
    const processes = await deployment.startTwo()

    await deployment.servers.postgres.kill()
    await deployment.expectRequiredWarnings()
    for (const { lines } of processes) {
      const failures = () => lines.filter(({ feature, type }) => feature === 'webhooks' && type === 'failed')
      await waitUntil('enough webhooks have failed', () => failures().length > POOL_SIZE, WAIT_TIMEOUT_MS)
    }
    await deployment.servers.postgres.start()

    await deployment.expectProgressInAll(processes)
  },
)
