// Measures a set of schedules beside BullMQ's job schedulers: when all entries are due together, at the start, and at rest.
import { setTimeout } from 'node:timers/promises'
import { postgresStore } from 'holdfast/postgres'
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import type { Defer, RestingSubject, Sample, SampledSubject } from '../harness/benchmark.js'
import { sum } from '../harness/statistics.js'
import type { SetProcess, Way } from '../workers/schedule-set.js'
import { DURABLE, postgresPool } from './postgres.js'
import { redisAt } from './redis.js'
import { checkRuns, JOB_MS, LIMIT } from './schedules.js'

export const RATIO = 'time ÷ ideal'
const NAMES: Record<Way, string> = { Postgres: 'Postgres', Redis: 'Redis', BullMQ: 'BullMQ on Redis' }
const WAYS = Object.keys(NAMES) as Way[]
const DUE_ENTRIES = 1_000
/** A set accepts at most 20,000 entries. BullMQ keeps its entries in Redis, so their number costs its process nothing. */
const IDLE_ENTRIES: Record<Way, number[]> = {
  Postgres: [1_000, 10_000, 20_000],
  Redis: [1_000, 10_000],
  BullMQ: [1_000],
}
/** For two processes to start the entries before these are due. */
const SETUP_MS = 10_000
/** A process that was refused a job's lease checks again within this time, and could then start a second run. */
export const RECHECK_MS = 6_000
const WAIT_MS_MAX = 90_000
const POLL_MS = 500

interface Site {
  readonly processes: RemoteProcess<SetProcess>[]
  /** How many entries have their record in the store. */
  stored(): Promise<number>
}

/** A new server, and processes that are connected to it. */
async function openSite(way: Way, length: number, defer: Defer): Promise<Site> {
  const { url, stored } = await (way === 'Postgres' ? postgres(defer) : redis(way, defer))
  const program = await bundleProgram(new URL('../workers/schedule-set.ts', import.meta.url))
  const processes = Array.from({ length }, () => new RemoteProcess<SetProcess>(program, [way, url]))
  for (const each of processes) defer(() => each.kill())
  await Promise.all(processes.map((each) => each.call('commands')))
  return { processes, stored }
}

async function postgres(defer: Defer) {
  const server = await PostgresServer.start({ settings: DURABLE })
  defer(() => server.stop())
  const pool = await postgresPool(defer, server)
  await postgresStore(pool).install()
  const stored = async () => (await pool.query("select from holdfast_lease where key like '%#last'")).rowCount ?? 0
  return { url: server.url, stored }
}

async function redis(way: Way, defer: Defer) {
  const server = await RedisServer.start()
  defer(() => server.stop())
  const client = redisAt(server.port, defer)
  const stored = async () =>
    way === 'BullMQ' ? client.zcard('bull:sync:delayed') : (await client.keys('*#last*')).length
  return { url: `redis://127.0.0.1:${server.port}`, stored }
}

async function until(isDone: () => Promise<boolean>, deadlineMs: number): Promise<boolean> {
  while (!(await isDone())) {
    if (Date.now() > deadlineMs) return false
    await setTimeout(POLL_MS)
  }
  return true
}

async function startEntries({ processes, stored }: Site, entries: number, deadlineMs: number): Promise<void> {
  await Promise.all(processes.map((each, place) => each.call('start', place === 0)))
  await until(async () => (await stored()) >= entries, deadlineMs)
  if (Date.now() > deadlineMs)
    throw new Error(`the start was too slow: ${await stored()} of ${entries} entries are stored`)
}

/** BullMQ's processes have no leader. */
async function healthOf(way: Way, { processes }: Site): Promise<Sample> {
  const all = await Promise.all(processes.map((each) => each.call('health')))
  return {
    'longest event-loop delay, ms': Math.max(...all.map(({ longestDelayMs }) => longestDelayMs)),
    ...(way !== 'BullMQ' && { 'leases that a leader lost': sum(all.map(({ lostLeases }) => lostLeases)) }),
  }
}

/**
 * Before its job starts, each run reads its records, commits its lease and its start, and checks for a pause. It holds
 * a permit meanwhile, so the total time exceeds the ideal.
 */
export async function dueAtOnce(way: Way, defer: Defer, setupMs = SETUP_MS): Promise<Sample> {
  const site = await openSite(way, 2, defer)
  const { processes } = site
  const total = async (name: 'commands' | 'runCount') =>
    sum(await Promise.all(processes.map((each) => each.call(name))))
  const dueMs = 1_000 * Math.ceil((Date.now() + setupMs) / 1_000)
  await Promise.all(processes.map((each) => each.call('prepare', DUE_ENTRIES, dueMs)))
  await startEntries(site, DUE_ENTRIES, dueMs - POLL_MS)
  await setTimeout(dueMs - POLL_MS - Date.now())
  await Promise.all(processes.map((each) => each.call('watch')))
  const before = await total('commands')
  await until(async () => (await total('runCount')) >= DUE_ENTRIES, dueMs + WAIT_MS_MAX)
  const commands = (await total('commands')) - before
  await setTimeout(RECHECK_MS)
  const runs = (await Promise.all(processes.map((each) => each.call('runs')))).flat()
  checkRuns(runs, DUE_ENTRIES, LIMIT)
  const tookMs = Math.max(...runs.map(({ endWallMs }) => endWallMs)) - dueMs
  return { [RATIO]: tookMs / ((DUE_ENTRIES * JOB_MS) / LIMIT), commands, ...(await healthOf(way, site)) }
}

export const DUE_SUBJECTS: SampledSubject[] = WAYS.map((way) => ({
  table: '1,000 entries due at once',
  name: NAMES[way],
  ...(way === 'BullMQ' && { isPeer: true, against: NAMES.Redis }),
  run: (_seconds, defer) => dueAtOnce(way, defer),
}))

/** Measures the start, and returns the function that measures the rest. */
async function startAndRest(way: Way, entries: number, defer: Defer): ReturnType<RestingSubject['start']> {
  const site = await openSite(way, 1, defer)
  const [worker] = site.processes as [RemoteProcess<SetProcess>]
  await worker.call('prepare', entries, Date.now() + 43_200_000)
  const emptyBytes = await worker.call('heapBytes')
  await worker.call('watch')
  const startMs = Date.now()
  await startEntries(site, entries, startMs + WAIT_MS_MAX)
  const start = { 'start, s': (Date.now() - startMs) / 1_000, ...(await healthOf(way, site)) }
  await worker.call('resign')
  return async (seconds) => {
    const before = await worker.call('commands')
    await setTimeout(1_000 * seconds)
    const commands = (await worker.call('commands')) - before
    const addedBytes = (await worker.call('heapBytes')) - emptyBytes
    return { ...start, 'commands sent a minute': (60 * commands) / seconds, 'added heap, MB': addedBytes / 1e6 }
  }
}

export const IDLE_SUBJECTS: RestingSubject[] = WAYS.flatMap((way) =>
  IDLE_ENTRIES[way].map((entries) => ({
    table: 'one process that starts and rests',
    name: `${NAMES[way]}, ${entries.toLocaleString('en-US')} entries`,
    isPeer: way === 'BullMQ',
    start: (defer: Defer) => startAndRest(way, entries, defer),
  })),
)
