// Two caches, one in Redis and one in memory, get more reads than their database could serve. Both follow its changes.
import { createCache } from 'holdfast/cache'
import { postgresChanges } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import { pause } from '../repeat.mjs'

const KEY_COUNT = 20
/** Each cache gets `KEY_COUNT` reads at this interval, or 200 a second. The pool can serve 50 loads a second. */
const ROUND_MS = 100

async function serveReads({ settings, pool, storeRedis, log, nowMs, stopping }, job) {
  const store = redisCacheStore(storeRedis, { prefix: `${settings.tenant}:load:` })
  const cache = createCache(job === 'redis' ? { store, storeTimeoutMs: 5_000 } : {})
  let runningQueries = 0
  const rows = cache.namespace('rows', {
    // The entries in Redis expire during an outage. Those in memory are bypassed, because their follower is behind.
    ttlMs: job === 'redis' ? 4_000 : 600_000,
    async load(id) {
      log('query', { job, running: ++runningQueries })
      const query = pool.query('select n, pg_sleep(0.1) from read_often where id = $1', [id])
      return (await query.finally(() => runningQueries--)).rows[0].n
    },
  })
  await cache.follow(postgresChanges(pool), { read_often: (row) => rows.invalidate(row.id) })

  /** Logs `done` if all keys were read without a load, and otherwise `read`. */
  async function readAllKeys() {
    const startMs = nowMs()
    const loadsBefore = rows.stats.loads
    const values = await Promise.all(Array.from({ length: KEY_COUNT }, (_, id) => rows.get(id)))
    log(rows.stats.loads === loadsBefore ? 'done' : 'read', { job, startMs, lowestValue: Math.min(...values) })
  }

  // Users do not wait for each other, so a round starts even if the previous one has not finished.
  const rounds = []
  for (; !stopping.aborted; await pause(ROUND_MS, stopping)) rounds.push(readAllKeys().catch(() => {}))

  await Promise.all(rounds)
  await cache.close()
}

export const run = (app) => Promise.all(['memory', 'redis'].map((job) => serveReads(app, job)))
