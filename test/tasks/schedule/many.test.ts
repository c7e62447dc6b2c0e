// A schedule for each of 1,000 tenants, all due at once, on the application's Postgres pool.
import pg from 'pg'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createLeases, type LeaseEvent, systemClock } from '../../../src/index.js'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { PostgresServer } from '../../servers/postgres.js'
import { waitUntil } from '../../servers/waiting.js'

const TENANTS = 1_000

it('1,000 schedules that are due at once cost tens of statements, and fail nowhere', async () => {
  const server = await PostgresServer.start()
  const pool = new pg.Pool({ connectionString: server.url }).on('error', () => {})
  const counts = new Map<LeaseEvent['type'], number>()
  const onEvent = ({ type }: LeaseEvent) => void counts.set(type, (counts.get(type) ?? 0) + 1)
  // The store's timers never fire early, so a busy machine does not split its batches.
  const patient = { ...systemClock, setTimer: (ms: number, fn: () => void) => systemClock.setTimer(ms + 60_000, fn) }
  const store = postgresStore(pool, { clock: patient })
  const leases = createLeases({ store, onEvent, ttlMs: 300_000, callTimeoutMs: 30_000 })
  onTestFinished(async () => {
    await leases.close()
    await pool.end()
    await server.stop()
  })
  const dueMs = Date.now() - 1_000
  const names = Array.from({ length: TENANTS }, (_, n) => `report:${n}`)
  const missed = { claim: 'earlier', holder: 'earlier', ttlMs: 86_400_000, meta: { last: dueMs - 1 } }
  await Promise.all(names.map((name) => store.acquire({ ...missed, key: `${name}#last` }, { timeoutMs: 60_000 })))

  const statements = vi.spyOn(pg.Client.prototype, 'query')
  const once = { nextRun: (after: Date) => (after.getTime() < dueMs ? new Date(dueMs) : null) }
  let runs = 0
  for (const name of names) leases.schedule(name, once, () => runs++)
  await waitUntil('all runs have ended', () => counts.get('released') === TENANTS, 90_000)
  expect([runs, counts.get('work-failed')]).toEqual([TENANTS, undefined])
  expect(statements.mock.calls.length).toBeGreaterThan(5)
  expect(statements.mock.calls.length).toBeLessThan(100)
}, 180_000)
