// A schedule for each of 1,000 tenants, all due at once, on real servers.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { Redis } from 'ioredis'
import pg from 'pg'
import { expect, it, onTestFinished, vi } from 'vitest'
import { type ClientOptions, createLeases, type LeaseEvent, type LeaseStore, systemClock } from '../../../src/index.js'
import { mysqlStore } from '../../../src/stores/mysql/index.js'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { redisStore } from '../../../src/stores/redis/index.js'
import { sqliteStore } from '../../../src/stores/sqlite/index.js'
import { MysqlServer } from '../../servers/mysql.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'

const TENANTS = 1_000

/** Stores the records of jobs that are due. Returns the function that starts them, and waits for their runs. */
async function dueJobs(store: LeaseStore, options: Partial<ClientOptions> = {}) {
  const events: LeaseEvent[] = []
  const leases = createLeases({ store, onEvent: (event) => void events.push(event), ...options })
  onTestFinished(() => leases.close())
  const dueMs = Date.now() - 1_000
  const names = Array.from({ length: TENANTS }, (_, n) => `report:${n}`)
  const missed = { claim: 'earlier', holder: 'earlier', ttlMs: 86_400_000, meta: { last: dueMs - 1 } }
  await Promise.all(names.map((name) => store.acquire({ ...missed, key: `${name}#last` }, { timeoutMs: 60_000 })))
  const once = { nextRun: (after: Date) => (after.getTime() < dueMs ? new Date(dueMs) : null) }
  const eventsOf = (...wanted: LeaseEvent['type'][]) => events.filter(({ type }) => wanted.includes(type))
  return async () => {
    let runs = 0
    for (const name of names) leases.schedule(name, once, () => runs++)
    await waitUntil('all runs have ended', () => eventsOf('released', 'release-failed').length >= TENANTS, 90_000)
    return { runs, failures: eventsOf('work-failed', 'release-failed').slice(0, 3) }
  }
}

it('1,000 schedules that are due at once share their statements on Postgres, and fail nowhere', async () => {
  const server = await PostgresServer.start()
  onTestFinished(() => server.stop())
  const pool = new pg.Pool({ connectionString: server.url }).on('error', () => {})
  onTestFinished(() => pool.end())
  // The store's timers never fire early, so a busy machine does not split its batches.
  const patient = { ...systemClock, setTimer: (ms: number, fn: () => void) => systemClock.setTimer(ms + 60_000, fn) }
  const runAll = await dueJobs(postgresStore(pool, { clock: patient }), { ttlMs: 300_000, callTimeoutMs: 30_000 })
  const statements = vi.spyOn(pg.Client.prototype, 'query')
  expect(await runAll()).toEqual({ runs: TENANTS, failures: [] })
  expect(statements.mock.calls.length).toBeGreaterThan(5)
  expect(statements.mock.calls.length).toBeLessThan(200) // Without batches, each job needs several.
})

const OTHER_STORES: Record<string, () => Promise<LeaseStore>> = {
  async mysql() {
    const server = await MysqlServer.start()
    onTestFinished(() => server.stop())
    const pool = server.pool()
    onTestFinished(() => pool.end())
    return mysqlStore(pool)
  },
  async redis() {
    const server = await RedisServer.start()
    onTestFinished(() => server.stop())
    const client = new Redis(server.port, '127.0.0.1')
    onTestFinished(() => client.disconnect())
    return redisStore(client)
  },
  async sqlite() {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-many-'))
    onTestFinished(() => rmSync(folder, { recursive: true }))
    return sqliteStore({ path: join(folder, 'leases.db'), Database: DatabaseSync })
  },
}

it.each(Object.entries(OTHER_STORES))(
  '1,000 schedules that are due at once fail nowhere on %s, with the default options',
  async (_, open) => {
    const runAll = await dueJobs(await open())
    expect(await runAll()).toEqual({ runs: TENANTS, failures: [] })
  },
)
