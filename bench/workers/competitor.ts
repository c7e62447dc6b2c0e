// One of the processes that compete for a key in the contention benchmarks. Each of its callers acquires, works and
// releases in a loop until the time is up.
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { createLeases, type LeaseStore } from 'holdfast'
import { redisStore } from 'holdfast/redis'
import { sqliteStore } from 'holdfast/sqlite'
import { serve } from '../../test/cache/remote.js'
import type { Defer } from '../harness/benchmark.js'
import { withCleanups } from '../harness/cleanups.js'
import { countCommands, redisAt } from '../measure/redis.js'
import { withUnlock } from '../measure/unlock.js'
import { requirePeer } from '../peers/load.js'

export interface Task {
  /** The lock implementation to use. */
  readonly way: keyof typeof implementations
  /** The port of Redis, or the path of an SQLite file. */
  readonly at: number | string
  readonly key: string
  /** How many callers may hold the key at once. */
  readonly limit: number
  /** The number of callers in this process. */
  readonly callers: number
  readonly workMs: number
  readonly pauseMs: number
  /** A `Date.now()` timestamp, because all processes share that clock. */
  readonly startAtMs: number
  readonly seconds: number
}

export interface Report {
  /** The wait for each acquisition, including those that began in the measured time but were granted after it. */
  readonly waitsMs: number[]
  /** The acquisitions of each caller within the measured time. */
  readonly counts: number[]
  /** The number of Redis commands that this process sent. */
  readonly commands: number
}

type Acquire = () => Promise<{ release(): unknown }>

const TTL_MS = 30_000
const POLL_MS = 5

function holdfast(store: LeaseStore, { key, limit }: Task, defer: Defer): () => Acquire {
  const leases = createLeases({ store, ttlMs: TTL_MS, waitMs: TTL_MS })
  defer(() => leases.close())
  const options = limit === 1 ? {} : { limit }
  return () => () => leases.acquire(key, options)
}

/** Each implementation opens the resources that its callers share, and returns a function that creates one caller. */
const implementations = {
  redisStore: (task: Task, defer: Defer) => holdfast(redisStore(redisAt(Number(task.at), defer)), task, defer),

  sqliteStore: (task: Task, defer: Defer) =>
    holdfast(sqliteStore({ path: String(task.at), Database, synchronous: 'full' }), task, defer),

  /** A list that holds one permit. Redis serves waiters in FIFO order, but the permit is lost if its holder dies. */
  blpop:
    ({ at, key }: Task, defer: Defer) =>
    (): Acquire => {
      const client = redisAt(Number(at), defer)
      const permit = { release: () => client.rpush(key, 'permit') }
      return () => client.blpop(key, 0).then(() => permit)
    },

  setNx({ at, key }: Task, defer: Defer): () => Acquire {
    const client = withUnlock(redisAt(Number(at), defer))
    return () => async () => {
      const claim = randomUUID()
      while ((await client.set(key, claim, 'PX', TTL_MS, 'NX')) === null) await sleep(POLL_MS)
      return { release: () => client.unlock(key, claim) }
    }
  },

  /** This library polls every 10 ms by default. */
  redisSemaphore({ at, key, limit }: Task, defer: Defer): () => Acquire {
    const client = redisAt(Number(at), defer)
    const { Mutex, Semaphore } = requirePeer('redis-semaphore')
    const options = { acquireTimeout: TTL_MS }
    return () => async () => {
      const lock = limit === 1 ? new Mutex(client, key, options) : new Semaphore(client, key, limit, options)
      await lock.acquire()
      return lock
    }
  },

  /** Uses a row as the lock, and lets SQLite's busy handler wait for access to the file. */
  busyHandler({ at, key }: Task, defer: Defer): () => Acquire {
    const db = new Database(String(at))
    defer(() => db.close())
    db.exec(`PRAGMA busy_timeout = ${TTL_MS}; PRAGMA synchronous = FULL`)
    const lock = db.prepare('INSERT INTO lock VALUES (?) ON CONFLICT DO NOTHING')
    const unlock = db.prepare('DELETE FROM lock WHERE key = ?')
    const row = { release: () => unlock.run(key) }
    return () => async () => {
      while (lock.run(key).changes === 0) await sleep(1)
      return row
    }
  },
}

async function compete(task: Task, defer: Defer): Promise<Report> {
  const commandCount = countCommands(defer)
  const acquirers = Array.from({ length: task.callers }, implementations[task.way](task, defer))
  await sleep(Math.max(0, task.startAtMs - Date.now()))

  const commandsBefore = commandCount()
  const endAtMs = performance.now() + (task.startAtMs - Date.now()) + 1_000 * task.seconds
  const waitsMs: number[] = []
  const runCaller = async (acquire: Acquire) => {
    let count = 0
    for (let requestedAtMs = performance.now(); requestedAtMs < endAtMs; requestedAtMs = performance.now()) {
      const lock = await acquire()
      waitsMs.push(performance.now() - requestedAtMs)
      if (performance.now() < endAtMs) count++
      if (task.workMs > 0) await sleep(task.workMs)
      await lock.release()
      if (task.pauseMs > 0) await sleep(task.pauseMs)
    }
    return count
  }

  const counts = await Promise.all(acquirers.map(runCaller))
  return { waitsMs, counts, commands: commandCount() - commandsBefore }
}

const functions = { compete: (task: Task) => withCleanups((defer) => compete(task, defer)), ping() {} }

export type Competitor = typeof functions
serve(functions)
