// @module-tag servers
// One client has a schedule for each of 1,000 tenants, and all are due at the same time. On real databases, every job
// must run without a failure.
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

/** Stores progress records that make every job due. Returns a function that starts the jobs and awaits their runs. */
async function prepareDueJobs(store: LeaseStore, options: Partial<ClientOptions> = {}) {
  const events: LeaseEvent[] = []
  const eventsOfType = (...types: LeaseEvent['type'][]) => events.filter(({ type }) => types.includes(type))
  const leases = createLeases({ store, onEvent: (event) => void events.push(event), ...options })
  onTestFinished(() => leases.close())

  // Each job has one scheduled run, a second ago. Its record says that an earlier process stopped just before that.
  const dueMs = Date.now() - 1_000
  const timetable = { nextRun: (after: Date) => (after.getTime() < dueMs ? new Date(dueMs) : null) }
  const names = Array.from({ length: TENANTS }, (_, tenant) => `report:${tenant}`)
  const progress = { claim: 'earlier', holder: 'earlier', ttlMs: 86_400_000, meta: { last: dueMs - 1 } }
  await Promise.all(names.map((name) => store.acquire({ ...progress, key: `${name}#last` }, { timeoutMs: 60_000 })))

  return async () => {
    let runs = 0
    for (const name of names) leases.schedule(name, timetable, () => runs++)
    await waitUntil('all runs have ended', () => eventsOfType('released', 'release-failed').length >= TENANTS, 90_000)
    // Three failures are enough for a readable report.
    return { runs, failures: eventsOfType('work-failed', 'release-failed').slice(0, 3) }
  }
}

it('on Postgres, 1,000 schedules that are due together all run, with fewer than 200 statements', async () => {
  const server = await PostgresServer.start()
  onTestFinished(() => server.stop())
  const pool = new pg.Pool({ connectionString: server.url }).on('error', () => {})
  onTestFinished(() => pool.end())

  // The store's timers fire a minute late, so that they do not split its batches on a busy machine.
  const lateTimerClock = {
    ...systemClock,
    setTimer: (ms: number, fire: () => void) => systemClock.setTimer(ms + 60_000, fire),
  }
  const store = postgresStore(pool, { clock: lateTimerClock })
  const runAll = await prepareDueJobs(store, { ttlMs: 300_000, callTimeoutMs: 30_000 })
  const querySpy = vi.spyOn(pg.Client.prototype, 'query')

  expect(await runAll()).toEqual({ runs: TENANTS, failures: [] })
  expect(querySpy.mock.calls.length).toBeGreaterThan(5) // The spy does see the store's statements.
  expect(querySpy.mock.calls.length).toBeLessThan(200) // Without batches, each job needs several.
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
  'on %s, 1,000 schedules that are due together all run without a failure, with the default options',
  async (_, createStore) => {
    const runAll = await prepareDueJobs(await createStore())

    expect(await runAll()).toEqual({ runs: TENANTS, failures: [] })
  },
)
