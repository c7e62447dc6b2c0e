// One of the processes of the schedule set benchmark. It runs a daily schedule for each tenant in a list, with either
// Holdfast or BullMQ.
import { once } from 'node:events'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout } from 'node:timers/promises'
import { createLeases, type LeaseStore, scheduleEach } from 'holdfast'
import { postgresStore } from 'holdfast/postgres'
import { redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis5'
import pg from 'pg'
import { serve } from '../../test/cache/remote.js'
import { heapBytes } from '../harness/heap.js'
import { CONCURRENCY_LIMIT, JOB_MS, LEADER_TTL_MS, type Run, schedulesAt } from '../measure/schedules.js'
import { requirePeer } from '../peers/load.js'

interface Entry {
  readonly id: number
  readonly cron: string
  readonly timezone: string
}

/** Starts the schedules. BullMQ needs only one process to store them, which is the one with `isFirst`. */
type Start = (entries: Entry[], isFirst: boolean) => Promise<void>

const [engine = '', url = ''] = process.argv.slice(2)
const runs: Run[] = []
const eventLoopDelay = monitorEventLoopDelay({ resolution: 10 })
let commands = 0
let lostLeases = 0

/** This clock is the same in all processes. */
const monotonicMs = (): number => Number(process.hrtime.bigint()) / 1e6

async function job(id: number): Promise<void> {
  const startMs = monotonicMs()
  await setTimeout(JOB_MS)
  runs.push({ id, startMs, endMs: monotonicMs(), endWallMs: Date.now() })
}

/** Connects a client, and counts the commands of every instance of its class. */
function createCountingClient(Client: typeof Redis): Redis {
  const { sendCommand } = Client.prototype
  Client.prototype.sendCommand = function (...args) {
    commands++
    return sendCommand.apply(this, args)
  }
  return new Client(url, { maxRetriesPerRequest: null })
}

async function holdfast(store: LeaseStore): Promise<Start> {
  const leases = createLeases({ store })
  // Hold a leader's lease with a short TTL, to detect whether the schedules starve its renewals.
  await new Promise<void>((onElected) => {
    const leader = leases.elect(`leader-${process.pid}`, { ttlMs: LEADER_TTL_MS }, async ({ signal }) => {
      onElected()
      await once(signal, 'abort')
      if (!isResigning) lostLeases++
    })
    resign = () => leader.stop()
  })
  return (entries) =>
    scheduleEach(leases, 'sync', { list: async () => entries, limit: CONCURRENCY_LIMIT }, ({ id }) => job(id)).refresh()
}

async function bullmq(): Promise<Start> {
  const { Queue, Worker } = requirePeer('bullmq')
  const connection = createCountingClient(requirePeer('ioredis').Redis)
  const queue = new Queue('sync', { connection })
  await queue.setGlobalConcurrency(CONCURRENCY_LIMIT)
  const work = ({ data }: { data: Pick<Entry, 'id'> }) => job(data.id)
  await new Worker('sync', work, { connection, concurrency: CONCURRENCY_LIMIT }).waitUntilReady()
  const upsert = ({ id, cron, timezone }: Entry) =>
    queue.upsertJobScheduler(
      `sync-${id}`,
      { pattern: cron, tz: timezone },
      { data: { id }, opts: { removeOnComplete: true } },
    )
  return async (entries, isFirst) => {
    for (let offset = 0; isFirst && offset < entries.length; offset += 100)
      await Promise.all(entries.slice(offset, offset + 100).map(upsert))
  }
}

const ENGINES = {
  Postgres() {
    const pool = new pg.Pool({ connectionString: url, max: 10, idleTimeoutMillis: 0 })
    // The server ends each response with this message.
    return holdfast(
      postgresStore(pool.on('connect', ({ connection }) => connection.on('readyForQuery', () => commands++))),
    )
  },
  Redis: () => holdfast(redisStore(createCountingClient(Redis))),
  BullMQ: bullmq,
}
export type Engine = keyof typeof ENGINES

let isResigning = false
let resign = async (): Promise<void> => {}
const start = await ENGINES[engine as Engine]()
let entries: Entry[] = []

const functions = {
  /** Builds the list in advance, so that this is not part of any measurement. */
  prepare(length: number, dueAtMs: number): void {
    const schedules = schedulesAt(dueAtMs)
    entries = Array.from({ length }, (_, id) => ({ id, ...schedules[id % schedules.length] }) as Entry)
  },
  start: (isFirst: boolean) => start(entries, isFirst),
  /** Measures the event loop's delay from here on. */
  watch(): void {
    eventLoopDelay.enable()
  },
  /** Stops the leader, so that its renewals are not counted as a cost of the schedules. */
  async resign(): Promise<void> {
    isResigning = true
    await resign()
  },
  health: () => ({ longestDelayMs: eventLoopDelay.max / 1e6, lostLeases }),
  heapBytes,
  commands: () => commands,
  runCount: () => runs.length,
  runs: () => runs,
}

export type SetProcess = typeof functions
serve(functions)
