// A service for Bun or Deno, with a schedule and the runtime's own HTTP server. It prints each step of its shutdown.
import process from 'node:process'
import { createLeases, shutdownOnSignals } from 'holdfast'
import { postgresStore } from 'holdfast/postgres'
import pg from 'pg'

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
// A lock that outlives this process was not released, because the TTL is longer than the test.
const leases = createLeases({ store: postgresStore(pool), ttlMs: 600_000 })
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

leases.schedule('tick', '* * * * * *', ({ scheduledFor }) => console.log(`tick ${scheduledFor.getTime()}`))
leases.elect('leader', async ({ signal }) => {
  console.log('elected')
  await new Promise((resolve) => signal.addEventListener('abort', resolve))
  console.log('the leader stopped')
})

const { promise: shutdownStarted, resolve: reportShutdown } = Promise.withResolvers()

/** Takes a lock well after the signal, which only works if the shutdown waits for the request. */
async function handle() {
  console.log('request received')
  await shutdownStarted
  await sleep(500)
  return new Response(await leases.hold('report', () => 'a report'))
}

const address = { hostname: '127.0.0.1', port: Number(process.env.PORT) }
const server = process.versions.bun ? Bun.serve({ ...address, fetch: handle }) : Deno.serve(address, handle)
const serverWorker = process.versions.bun ? { close: () => server.stop() } : { close: () => server.shutdown() }

shutdownOnSignals({
  leases,
  workers: [serverWorker, { close: reportShutdown }],
  close: () => pool.end().then(() => console.log('the pool is closed')),
})
