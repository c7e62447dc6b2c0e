// One of the processes that compete for a key. Its callers acquire, work and release until the time is over.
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
  readonly way: keyof typeof ways
  /** The port of Redis, or the path of an SQLite file. */
  readonly at: number | string
  readonly key: string
  /** How many callers may hold the key at once. */
  readonly limit: number
  /** In this process. */
  readonly callers: number
  readonly workMs: number
  readonly pauseMs: number
  /** By `Date.now()`, which all processes share. */
  readonly startAtMs: number
  readonly seconds: number
}

export interface Report {
  /** The wait for each acquisition. Callers that still wait at the end are served afterwards, and are included. */
  readonly waitsMs: number[]
  /** The acquisitions of each caller within the measured time. */
  readonly counts: number[]
  readonly commands: number
}

type Take = () => Promise<{ release(): unknown }>

const TTL_MS = 30_000
const POLL_MS = 5

function holdfast(store: LeaseStore, { key, limit }: Task, defer: Defer): () => Take {
  const leases = createLeases({ store, ttlMs: TTL_MS, waitMs: TTL_MS })
  defer(() => leases.close())
  const options = limit === 1 ? {} : { limit }
  return () => () => leases.acquire(key, options)
}

/** Each way opens what the process shares, and returns a function that opens one caller. */
const ways = {
  redisStore: (task: Task, defer: Defer) => holdfast(redisStore(redisAt(Number(task.at), defer)), task, defer),

  sqliteStore: (task: Task, defer: Defer) =>
    holdfast(sqliteStore({ path: String(task.at), Database, synchronous: 'full' }), task, defer),

  /** A list with one permit: first in, first out in the server, and lost for ever when its holder dies. */
  blpop:
    ({ at, key }: Task, defer: Defer) =>
    (): Take => {
      const client = redisAt(Number(at), defer)
      const permit = { release: () => client.rpush(key, 'permit') }
      return () => client.blpop(key, 0).then(() => permit)
    },

  setNx({ at, key }: Task, defer: Defer): () => Take {
    const client = withUnlock(redisAt(Number(at), defer))
    return () => async () => {
      const claim = randomUUID()
      while ((await client.set(key, claim, 'PX', TTL_MS, 'NX')) === null) await sleep(POLL_MS)
      return { release: () => client.unlock(key, claim) }
    }
  },

  /** It polls every 10 ms, its default. */
  redisSemaphore({ at, key, limit }: Task, defer: Defer): () => Take {
    const client = redisAt(Number(at), defer)
    const { Mutex, Semaphore } = requirePeer('redis-semaphore')
    const options = { acquireTimeout: TTL_MS }
    return () => async () => {
      const lock = limit === 1 ? new Mutex(client, key, options) : new Semaphore(client, key, limit, options)
      await lock.acquire()
      return lock
    }
  },

  /** A row as the lock, while SQLite's own busy handler waits for the file. */
  busyHandler({ at, key }: Task, defer: Defer): () => Take {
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
  const sent = countCommands(defer)
  const takes = Array.from({ length: task.callers }, ways[task.way](task, defer))
  await sleep(Math.max(0, task.startAtMs - Date.now()))
  const sentBefore = sent()
  const endMs = performance.now() + (task.startAtMs - Date.now()) + 1_000 * task.seconds
  const waitsMs: number[] = []
  const caller = async (take: Take) => {
    let count = 0
    for (let askedMs = performance.now(); askedMs < endMs; askedMs = performance.now()) {
      const held = await take()
      waitsMs.push(performance.now() - askedMs)
      if (performance.now() < endMs) count++
      if (task.workMs > 0) await sleep(task.workMs)
      await held.release()
      if (task.pauseMs > 0) await sleep(task.pauseMs)
    }
    return count
  }
  const counts = await Promise.all(takes.map(caller))
  return { waitsMs, counts, commands: sent() - sentBefore }
}

const functions = { compete: (task: Task) => withCleanups((defer) => compete(task, defer)), ping() {} }

export type Competitor = typeof functions
serve(functions)
