// The checks for workerd. Most run the recipe under "Cloudflare Workers" in docs/guides/platforms.md.
import assert from 'node:assert/strict'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { waitUntil } from '../../test/servers/waiting.js'
import { eventually } from '../applications/application.js'
import type { Check, Fixture } from './fixture.js'
import { Worker } from './worker.js'

/** Shorter than the default TTL of 30 seconds, so that a lock which merely expires fails the check. */
const RELEASE_TIMEOUT_MS = 20_000

const runsProgram = (title: string, name: string): Check => ({
  title,
  async run(fixture) {
    const response = await (await Worker.start(fixture)).fetch(`/${name}`)
    const text = await response.text()
    assert.equal(response.status, 200, text)
    return text
  },
})

export const workerdChecks: readonly Check[] = [
  runsProgram('the conformance suite on Postgres', 'postgresConformance'),
  runsProgram('the conformance suite on Redis', 'redisConformance'),
  runsProgram('a fenced write, once and the cache', 'features'),
  runsProgram('retried requests', 'requests'),
  { title: 'concurrent requests hold the lock one at a time', run: checkConcurrentRequests },
  { title: 'after a disconnect, the lock is released', run: (fixture) => checkDisconnect(fixture, '/report') },
  {
    title: 'after a disconnect from a stream, the lock is released',
    run: (fixture) => checkDisconnect(fixture, '/stream'),
  },
  { title: 'after a disconnect, a retry gets the recorded response', run: checkIdempotentRetry },
  { title: 'after a disconnect during update, the cache has the new row', run: checkCacheUpdate },
  { title: 'a stream takes a lock after its response has started', run: checkStream },
  { title: 'a stream whose work fails is aborted, and the error is logged', run: checkFailedStream },
  { title: 'a lost lease prints a warning', run: checkWarning },
]

async function checkConcurrentRequests(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture)

  const bodies = await Promise.all([1, 2, 3, 4].map(async () => (await worker.fetch('/report')).text()))

  assert.deepEqual(bodies, ['a report', 'a report', 'a report', 'a report'])
  assert.equal((await worker.state()).mostAtOnce, 1)
  await waitForCleanUp(fixture)
}

async function checkDisconnect(fixture: Fixture, path: string): Promise<void> {
  const worker = await Worker.start(fixture)

  await worker.disconnectDuringWork(path)

  await waitForCleanUp(fixture)
  assert.equal((await worker.state()).finished, 1)
}

async function checkIdempotentRetry(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture)
  const payment = { method: 'POST', headers: { 'idempotency-key': 'order-1' } }

  await worker.disconnectDuringWork('/payments', payment)

  // The status is 409 while the first request still runs.
  const retry = await eventually('the first request ends', async () => {
    const response = await worker.fetch('/payments', payment)
    const body = await response.text()
    return response.status === 409 ? undefined : { status: response.status, body }
  })
  assert.deepEqual(retry, { status: 201, body: 'a report' })
  assert.equal((await worker.state()).started, 1)
}

async function checkCacheUpdate(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture, 'with-cache')
  const read = async () => (await (await worker.fetch('/row')).json()) as { row: string; isHit: boolean }
  await eventually('the old row is cached', async () => (await read()).isHit)

  await worker.disconnectDuringWork('/row', { method: 'PUT' })

  await waitUntil('a request reads the new row', async () => (await read()).row === 'new')
}

async function checkStream(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture)
  await worker.state({ isPaused: true })

  const response = await worker.fetch('/stream')
  await worker.state({ isPaused: false })

  assert.equal(await response.text(), 'Please wait\na report')
  await waitForCleanUp(fixture)
}

async function checkFailedStream(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture)
  await worker.state({ shouldFail: true })

  const body = worker.fetch('/stream').then((response) => response.text())

  // A broken connection gives a TypeError, whereas a stream that hangs would give a TimeoutError.
  await assert.rejects(body, TypeError)
  await worker.program.waitForOutput(/the report failed/)
  await waitForCleanUp(fixture)
}

async function checkWarning(fixture: Fixture): Promise<void> {
  const worker = await Worker.start(fixture)

  assert.equal((await worker.fetch('/lose-lease', { method: 'POST' })).status, 204)

  await worker.program.waitForOutput(/HOLDFAST_LEASE_LOST/)
}

/** Waits until the recipe has released its lock and closed its connections. */
async function waitForCleanUp({ pool }: Fixture): Promise<void> {
  const leases = createLeases({ store: postgresStore(pool, { listen: false }) })
  await leases.hold('report', { waitMs: RELEASE_TIMEOUT_MS }, () => {}).finally(() => leases.close())

  const sessionsSql =
    "select from pg_stat_activity where datname = current_database() and backend_type = 'client backend'"
  const hasOnlyOwnSessions = async () => (await pool.query(sessionsSql)).rows.length === pool.totalCount
  await waitUntil("the Worker's connections are closed", hasOnlyOwnSessions, RELEASE_TIMEOUT_MS)
}
