// The child process of processes.test.ts, which increments and reads counters in Postgres.
// Arguments: the port of Redis and the URL of Postgres.
import { createCache } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import pg from 'pg'
import { serve } from './remote.js'

const redis = new Redis(Number(process.argv[2]), '127.0.0.1')
const pool = new pg.Pool({ connectionString: process.argv[3] })
const cache = createCache({ store: redisCacheStore(redis), storeTimeoutMs: 60_000 })
const strongCounters = cache.namespace('strong', { consistency: 'strong', writeTimeoutMs: 600_000 })
const load = async (id: number) => (await pool.query('select n from counters where id = $1', [id])).rows[0].n as number
const eventualCounters = cache.namespace('eventual', { consistency: 'eventual', load, loadTimeoutMs: 60_000 })

/** Holdfast's strong write, and a hand-written lock around "update, then delete" as the control. */
const writeStrategies = {
  strong: (id: number, write: () => Promise<unknown>) => strongCounters.update(id, write),
  async 'lock, update, delete'(id: number, write: () => Promise<unknown>) {
    // Spins until it has the lock.
    while ((await redis.set(`lock:${id}`, '', 'PX', 600_000, 'NX')) === null);
    await write()
    await redis.del(`value:${id}`, `lock:${id}`)
  },
}

/** Reads and writes in separate queries, so that two concurrent writers would lose an update. */
const increment = async (id: number) =>
  pool.query('update counters set n = $2 where id = $1', [id, (await load(id)) + 1])

const functions = {
  async increment(strategy: keyof typeof writeStrategies, id: number, times: number) {
    await Promise.all(Array.from({ length: times }, () => writeStrategies[strategy](id, () => increment(id))))
  },
  /** Kills this process between the commit and the invalidation. */
  commitAndDie: (strategy: keyof typeof writeStrategies, id: number) =>
    writeStrategies[strategy](id, () => increment(id).then(() => process.kill(process.pid, 'SIGKILL'))),
  readEventual: async (id: number) => ({ n: await eventualCounters.get(id), ...eventualCounters.stats }),
}
export type Program = typeof functions
serve(functions)
