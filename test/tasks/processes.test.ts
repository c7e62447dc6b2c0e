// Five real processes write through a fence into one Postgres table while they are killed, frozen and restarted.
// Each test does one round of faults. With HOLDFAST_SOAK=1 all tests repeat their rounds for ten minutes, side by side.
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { postgresFence } from 'holdfast/postgres'
import pg from 'pg'
import { afterAll, beforeAll, expect, it, vi } from 'vitest'
import { EtcdServer } from '../servers/etcd.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { realSleep, waitUntil } from '../servers/waiting.js'
import { Fleet, WAIT_TIMEOUT_MS, type WorkerEvent } from './fleet.js'

const SOAK = process.env.HOLDFAST_SOAK === '1'
const TTL_MS = 3_000
vi.setConfig({ testTimeout: SOAK ? 1_200_000 : 400_000, maxConcurrency: SOAK ? 10 : 4 })

let servers: [PostgresServer, RedisServer, EtcdServer]
let pool: pg.Pool
const fleets: Fleet[] = []
beforeAll(async () => {
  servers = await Promise.all([
    PostgresServer.start({ settings: ['max_connections = 300'] }),
    RedisServer.start(),
    EtcdServer.start(),
  ])
  pool = new pg.Pool({ connectionString: servers[0].url }).on('error', () => {})
  await pool.query('create table writes (id serial, name text, token float8, process int, n float8)')
  await pool.query('create index on writes (name, n)')
  await postgresFence().install(pool)
})
afterAll(async () => {
  for (const { workers } of fleets) for (const worker of workers) worker.kill('SIGKILL')
  await pool.end()
  await Promise.all(servers.map((server) => server.stop()))
})

async function start(
  mode: string,
  size: number,
  { store = 'postgres', ...settings }: { store?: string; [name: string]: unknown } = {},
) {
  const [postgres, redis, etcd] = servers
  const storeUrl = { postgres: postgres.url, redis: `redis://127.0.0.1:${redis.port}`, etcd: etcd.url }[store]
  const defaults = { mode, storeUrl, databaseUrl: postgres.url, ttlMs: TTL_MS, everyMs: 50 }
  const fleet = new Fleet(pool, { name: `${mode}-${store}-${fleets.length}`, ...defaults, ...settings })
  fleets.push(fleet)
  await Promise.all(Array.from({ length: size }, () => fleet.startWorker()))
  return fleet
}

async function inRounds(round: () => Promise<void>): Promise<void> {
  const endMs = Date.now() + (SOAK ? 600_000 : 0)
  do await round()
  while (Date.now() < endMs)
}

/** One kill -9, one freeze just before a write, one freeze at any moment, and a rolling restart. */
async function disturb(fleet: Fleet): Promise<void> {
  const killed = await fleet.waitForEvent('written')
  await fleet.stopWorker(killed.worker, 'SIGKILL')
  await Promise.all([fleet.startWorker(), fleet.waitForTakeover(killed)])
  await fleet.freezeWriter('refused')
  await fleet.freezeHolder()
  for (const old of [...fleet.workers]) {
    await fleet.startWorker()
    await fleet.stopWorker(old, 'SIGTERM')
  }
}

it.concurrent.each(['postgres', 'redis', 'etcd'])('leaders on %s: every write is accounted for', async (store) => {
  const fleet = await start('elect', 5, { store })
  await inRounds(() => disturb(fleet))
  await fleet.waitForEvent('written')
  expect(await fleet.stopAndFindViolations()).toEqual([])
})

it.concurrent('64 partitions: shares are even after each round, and every write is accounted for', async () => {
  const fleet = await start('partition', 5, { everyMs: 1_000 })
  const isEven = () => {
    const written = fleet.events.slice(-2_000).filter(({ type }) => type === 'written')
    const writers = [...new Map(written.map(({ key, worker }) => [key, worker])).values()]
    const shares = fleet.workers.map((worker) => writers.filter((writer) => writer === worker).length)
    return shares.sort().join() === '12,13,13,13,13'
  }
  await waitUntil('even shares', isEven, WAIT_TIMEOUT_MS)
  await inRounds(async () => {
    await disturb(fleet)
    await waitUntil('even shares', isEven, WAIT_TIMEOUT_MS)
  })
  expect(await fleet.stopAndFindViolations()).toEqual([])
})

it.concurrent('without the fence, the write of a frozen leader corrupts the table', async () => {
  const fleet = await start('elect', 2, { fenced: false })
  await fleet.freezeWriter('written')
  expect(await fleet.stopAndFindViolations()).toEqual(
    expect.arrayContaining(['a token after a higher one', 'a number twice']),
  )
})

it.concurrent('a revoked leader finishes its step under its lease, so no write is at fault even without the fence', async () => {
  const fleet = await start('elect', 5, { fenced: false, ttlMs: 60_000, renewEveryMs: 2_000 })
  let leader = await fleet.waitForEvent('written')
  await inRounds(async () => {
    leader.worker.send('revoke')
    const [returned, next] = await Promise.all([fleet.waitForEvent('returned'), fleet.waitForTakeover(leader)])
    expect(returned).toMatchObject({ token: leader.token, reason: 'revoked', held: true })
    leader = next
  })
  expect(await fleet.stopAndFindViolations()).toEqual([])
})

it.concurrent('with clocks 3 s apart, each scheduled time runs once, or is reported as skipped on a busy machine', async () => {
  const everyMs = SOAK ? 500 : 200
  const fleet = await start('schedule', 0, { everyMs, ttlMs: 60_000 })
  for (const aheadMs of [0, 0, -5, -1_000, -3_000]) await fleet.startWorker({ aheadMs })
  for (let runs = 0; runs < (SOAK ? 1_000 : 20); runs++) await fleet.waitForEvent('written')
  expect((await fleet.stopAndFindViolations()).filter((fault) => fault !== 'a gap')).toEqual([])
  const times = fleet.events.flatMap(({ type, n, scheduledFor }) =>
    type === 'written' ? [n] : type === 'run-skipped' ? [Date.parse(scheduledFor) / everyMs] : [],
  )
  expect(times.sort()).toEqual(times.map((_, i) => Math.min(...times) + i))
})

it.concurrent.each(['killed', 'frozen'])(
  'a scheduled run whose process is %s goes on in another one',
  async (fault) => {
    const fleet = await start('restart', 2, { ttlMs: 2 * TTL_MS })
    const first = await fleet.waitForEvent('written')
    if (fault === 'frozen') await fleet.freezeWriter('refused')
    else await Promise.all([fleet.stopWorker(first.worker, 'SIGKILL'), fleet.waitForTakeover(first)])
    const [run, restart] = fleet.events.filter(({ type }) => type === 'started') as [WorkerEvent, WorkerEvent]
    expect(restart.scheduledFor).toBe(run.scheduledFor)
    expect(await fleet.stopAndFindViolations()).toEqual([])
  },
)

it.concurrent.each([
  ['hashed', true],
  ['owner', false],
])(
  'a process is added between two updates of a key: in the mode %s, old values are served: %s',
  async (mode, servesOld) => {
    const fleet = await start(mode, 1, { store: 'redis', fenced: mode === 'owner' })
    const confirmed = Array<number>(16).fill(0)
    let oldValues = 0
    /** Sends a request for each id to the first process that accepts it, starting with the one that `route` gives. */
    const requestAll = async (increase: boolean, route: (id: number) => number) => {
      const servedBy = new Set<ChildProcess>()
      for (const [id, latest] of confirmed.entries()) {
        let place = route(id)
        const ask = async () => {
          const worker = fleet.workers[place++ % fleet.workers.length] as ChildProcess
          worker.send({ id: String(id), increase })
          const [{ n }] = await once(worker, 'message')
          return n === undefined ? undefined : { n, worker }
        }
        const { n, worker } = await waitUntil('an owner', ask, WAIT_TIMEOUT_MS)
        if (n < latest + Number(increase)) oldValues++
        confirmed[id] = Math.max(n, latest)
        servedBy.add(worker)
      }
      return servedBy.size
    }
    const round = async () => {
      await requestAll(true, () => 0)
      const added = await fleet.startWorker()
      // One router already hashes over both processes, while another still knows only the first.
      for (let owners = 1; owners < 2; await realSleep(100)) {
        owners = await requestAll(true, (id) => id)
        await requestAll(false, () => 0)
      }
      await fleet.stopWorker(added, 'SIGTERM')
      await requestAll(false, () => 0)
    }
    await (servesOld ? round() : inRounds(round))
    expect(oldValues > 0).toBe(servesOld)
    expect(await fleet.stopAndFindViolations()).toEqual(servesOld ? ['one token in two processes'] : [])
  },
)
