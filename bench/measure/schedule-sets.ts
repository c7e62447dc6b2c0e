// Compares a schedule set (`scheduleEach`) with BullMQ's job schedulers in three situations: when all entries are due
// together, at startup, and while idle.
import { setTimeout } from 'node:timers/promises'
import { postgresStore } from 'holdfast/postgres'
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import type { Defer, RestingSubject, Sample, SampledSubject } from '../harness/benchmark.js'
import { sum } from '../harness/statistics.js'
import type { Engine, SetProcess } from '../workers/schedule-set.js'
import { DURABLE_SETTINGS, postgresPool } from './postgres.js'
import { redisAt } from './redis.js'
import { CONCURRENCY_LIMIT, checkRuns, JOB_MS } from './schedules.js'

export const TIME_RATIO_COLUMN = 'time ÷ ideal'
const ROW_NAMES: Record<Engine, string> = { Postgres: 'Postgres', Redis: 'Redis', BullMQ: 'BullMQ on Redis' }
const ENGINES = Object.keys(ROW_NAMES) as Engine[]
const DUE_ENTRIES = 1_000
/**
 * A set accepts at most 20,000 entries. BullMQ needs only one size, because it keeps its entries in Redis, so their
 * number costs its process nothing.
 */
const IDLE_ENTRIES: Record<Engine, number[]> = {
  Postgres: [1_000, 10_000, 20_000],
  Redis: [1_000, 10_000],
  BullMQ: [1_000],
}
/** The time allowed for two processes to start the entries before they are due. */
const SETUP_MS = 10_000
/**
 * A process that failed to acquire a job's lease checks again within this time, and could then start a duplicate run.
 */
export const RECHECK_MS = 6_000
const MAX_WAIT_MS = 90_000
const POLL_MS = 500

interface Deployment {
  readonly processes: RemoteProcess<SetProcess>[]
  /** Counts the entries that have a record in the store. */
  countStored(): Promise<number>
}

/** Starts a new server and `length` worker processes, and waits until they respond. */
async function startDeployment(engine: Engine, length: number, defer: Defer): Promise<Deployment> {
  const { url, countStored } = await (engine === 'Postgres' ? startPostgres(defer) : startRedis(engine, defer))
  const program = await bundleProgram(new URL('../workers/schedule-set.ts', import.meta.url))
  const processes = Array.from({ length }, () => new RemoteProcess<SetProcess>(program, [engine, url]))
  for (const worker of processes) defer(() => worker.kill())
  await Promise.all(processes.map((worker) => worker.call('commands')))
  return { processes, countStored }
}

async function startPostgres(defer: Defer) {
  const server = await PostgresServer.start({ settings: DURABLE_SETTINGS })
  defer(() => server.stop())
  const pool = await postgresPool(defer, server)
  await postgresStore(pool).install()
  const countStored = async () => (await pool.query("select from holdfast_lease where key like '%#last'")).rowCount ?? 0
  return { url: server.url, countStored }
}

async function startRedis(engine: Engine, defer: Defer) {
  const server = await RedisServer.start()
  defer(() => server.stop())
  const client = redisAt(server.port, defer)
  const countStored = async () =>
    engine === 'BullMQ' ? client.zcard('bull:sync:delayed') : (await client.keys('*#last*')).length
  return { url: `redis://127.0.0.1:${server.port}`, countStored }
}

/** Returns false if the deadline passes first. */
async function pollUntil(isDone: () => Promise<boolean>, deadlineAtMs: number): Promise<boolean> {
  while (!(await isDone())) {
    if (Date.now() > deadlineAtMs) return false
    await setTimeout(POLL_MS)
  }
  return true
}

async function startEntries(
  { processes, countStored }: Deployment,
  entries: number,
  deadlineAtMs: number,
): Promise<void> {
  await Promise.all(processes.map((worker, index) => worker.call('start', index === 0)))
  await pollUntil(async () => (await countStored()) >= entries, deadlineAtMs)
  if (Date.now() > deadlineAtMs)
    throw new Error(`the start was too slow: ${await countStored()} of ${entries} entries are stored`)
}

/** Reports whether the schedules starved other work. BullMQ's processes have no leader, and so no lease to lose. */
async function readHealth(engine: Engine, { processes }: Deployment): Promise<Sample> {
  const reports = await Promise.all(processes.map((worker) => worker.call('health')))
  return {
    'longest event-loop delay, ms': Math.max(...reports.map(({ longestDelayMs }) => longestDelayMs)),
    ...(engine !== 'BullMQ' && { 'leases that a leader lost': sum(reports.map(({ lostLeases }) => lostLeases)) }),
  }
}

/**
 * Measures how long the entries take when all are due together, relative to the ideal without any overhead. Before its
 * job starts, each run reads its records, commits its lease and its start, and checks for a pause. It holds a permit
 * meanwhile, so the total time exceeds the ideal.
 */
export async function measureDueAtOnce(engine: Engine, defer: Defer, setupMs = SETUP_MS): Promise<Sample> {
  const deployment = await startDeployment(engine, 2, defer)
  const { processes } = deployment
  const total = async (name: 'commands' | 'runCount') =>
    sum(await Promise.all(processes.map((worker) => worker.call(name))))

  // Round up, because a cron pattern can only name a whole second.
  const dueAtMs = 1_000 * Math.ceil((Date.now() + setupMs) / 1_000)
  await Promise.all(processes.map((worker) => worker.call('prepare', DUE_ENTRIES, dueAtMs)))
  await startEntries(deployment, DUE_ENTRIES, dueAtMs - POLL_MS)

  await setTimeout(dueAtMs - POLL_MS - Date.now())
  await Promise.all(processes.map((worker) => worker.call('watch')))
  const commandsBefore = await total('commands')
  await pollUntil(async () => (await total('runCount')) >= DUE_ENTRIES, dueAtMs + MAX_WAIT_MS)
  const commands = (await total('commands')) - commandsBefore

  await setTimeout(RECHECK_MS)
  const runs = (await Promise.all(processes.map((worker) => worker.call('runs')))).flat()
  checkRuns(runs, DUE_ENTRIES, CONCURRENCY_LIMIT)
  const elapsedMs = Math.max(...runs.map(({ endWallMs }) => endWallMs)) - dueAtMs
  return {
    [TIME_RATIO_COLUMN]: elapsedMs / ((DUE_ENTRIES * JOB_MS) / CONCURRENCY_LIMIT),
    commands,
    ...(await readHealth(engine, deployment)),
  }
}

export const DUE_SUBJECTS: SampledSubject[] = ENGINES.map((engine) => ({
  table: '1,000 entries due at once',
  name: ROW_NAMES[engine],
  ...(engine === 'BullMQ' && { isPeer: true, against: ROW_NAMES.Redis }),
  run: (_seconds, defer) => measureDueAtOnce(engine, defer),
}))

/** Measures the startup, and returns the function that measures the idle cost. */
async function startThenIdle(engine: Engine, entries: number, defer: Defer): ReturnType<RestingSubject['start']> {
  const deployment = await startDeployment(engine, 1, defer)
  const [worker] = deployment.processes as [RemoteProcess<SetProcess>]
  // The entries are due in 12 hours, so none runs during the benchmark.
  await worker.call('prepare', entries, Date.now() + 43_200_000)
  const heapBytesBefore = await worker.call('heapBytes')

  await worker.call('watch')
  const startedAtMs = Date.now()
  await startEntries(deployment, entries, startedAtMs + MAX_WAIT_MS)
  const startup = { 'start, s': (Date.now() - startedAtMs) / 1_000, ...(await readHealth(engine, deployment)) }
  await worker.call('resign')

  return async (seconds) => {
    const commandsBefore = await worker.call('commands')
    await setTimeout(1_000 * seconds)
    const commands = (await worker.call('commands')) - commandsBefore
    const addedBytes = (await worker.call('heapBytes')) - heapBytesBefore
    return { ...startup, 'commands sent a minute': (60 * commands) / seconds, 'added heap, MB': addedBytes / 1e6 }
  }
}

export const IDLE_SUBJECTS: RestingSubject[] = ENGINES.flatMap((engine) =>
  IDLE_ENTRIES[engine].map((entries) => ({
    table: 'one process that starts and rests',
    name: `${ROW_NAMES[engine]}, ${entries.toLocaleString('en-US')} entries`,
    isPeer: engine === 'BullMQ',
    start: (defer: Defer) => startThenIdle(engine, entries, defer),
  })),
)
