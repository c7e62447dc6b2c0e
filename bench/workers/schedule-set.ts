// One of the processes that follow a list with a daily schedule for each tenant, in Holdfast or in BullMQ.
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
import { JOB_MS, LEADER_TTL_MS, LIMIT, type Run, schedulesAt } from '../measure/schedules.js'
import { requirePeer } from '../peers/load.js'

interface Entry {
  readonly id: number
  readonly cron: string
  readonly timezone: string
}

/** Starts the entries. With `isFirst`, this process is the one that stores them, if only one has to. */
type Start = (entries: Entry[], isFirst: boolean) => Promise<void>

const [way = '', url = ''] = process.argv.slice(2)
const runs: Run[] = []
const delays = monitorEventLoopDelay({ resolution: 10 })
let commands = 0
let lostLeases = 0

/** This clock is the same in all processes. */
const monotonicMs = (): number => Number(process.hrtime.bigint()) / 1e6

async function job(id: number): Promise<void> {
  const startMs = monotonicMs()
  await setTimeout(JOB_MS)
  runs.push({ id, startMs, endMs: monotonicMs(), endWallMs: Date.now() })
}

function counted(Client: typeof Redis): Redis {
  const { sendCommand } = Client.prototype
  Client.prototype.sendCommand = function (...args) {
    commands++
    return sendCommand.apply(this, args)
  }
  return new Client(url, { maxRetriesPerRequest: null })
}

async function holdfast(store: LeaseStore): Promise<Start> {
  const leases = createLeases({ store })
  await new Promise<void>((leads) => {
    const leader = leases.elect(`leader-${process.pid}`, { ttlMs: LEADER_TTL_MS }, async ({ signal }) => {
      leads()
      await once(signal, 'abort')
      if (!isResigning) lostLeases++
    })
    resign = () => leader.stop()
  })
  return (entries) =>
    scheduleEach(leases, 'sync', { list: async () => entries, limit: LIMIT }, ({ id }) => job(id)).refresh()
}

async function bullmq(): Promise<Start> {
  const { Queue, Worker } = requirePeer('bullmq')
  const connection = counted(requirePeer('ioredis').Redis)
  const queue = new Queue('sync', { connection })
  await queue.setGlobalConcurrency(LIMIT)
  const work = ({ data }: { data: Pick<Entry, 'id'> }) => job(data.id)
  await new Worker('sync', work, { connection, concurrency: LIMIT }).waitUntilReady()
  const upsert = ({ id, cron, timezone }: Entry) =>
    queue.upsertJobScheduler(
      `sync-${id}`,
      { pattern: cron, tz: timezone },
      { data: { id }, opts: { removeOnComplete: true } },
    )
  return async (entries, isFirst) => {
    for (let first = 0; isFirst && first < entries.length; first += 100)
      await Promise.all(entries.slice(first, first + 100).map(upsert))
  }
}

const WAYS = {
  Postgres() {
    const pool = new pg.Pool({ connectionString: url, max: 10, idleTimeoutMillis: 0 })
    // The server ends each response with this message.
    return holdfast(
      postgresStore(pool.on('connect', ({ connection }) => connection.on('readyForQuery', () => commands++))),
    )
  },
  Redis: () => holdfast(redisStore(counted(Redis))),
  BullMQ: bullmq,
}
export type Way = keyof typeof WAYS

let isResigning = false
let resign = async (): Promise<void> => {}
const start = await WAYS[way as Way]()
let entries: Entry[] = []

const functions = {
  /** Makes the list, which is not part of any measurement. */
  prepare(length: number, dueMs: number): void {
    const schedules = schedulesAt(dueMs)
    entries = Array.from({ length }, (_, id) => ({ id, ...schedules[id % schedules.length] }) as Entry)
  },
  start: (isFirst: boolean) => start(entries, isFirst),
  /** Measures the event loop's delay from here on. */
  watch(): void {
    delays.enable()
  },
  /** The leader stops, so that its renewals are not counted as the cost of the entries. */
  async resign(): Promise<void> {
    isResigning = true
    await resign()
  },
  health: () => ({ longestDelayMs: delays.max / 1e6, lostLeases }),
  heapBytes,
  commands: () => commands,
  runCount: () => runs.length,
  runs: () => runs,
}

export type SetProcess = typeof functions
serve(functions)
