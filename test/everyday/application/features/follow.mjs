// A row changes, but its writer does not call `invalidate`. Two caches, one in Redis and one in memory, learn of the
// change by following the database.
import { createCache } from 'holdfast/cache'
import { postgresChanges } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import { hang, pause, repeat } from '../repeat.mjs'

/** An in-memory cache promises to lag at most 5 seconds. A Redis cache may first need another process to take over. */
const MAX_LAG_MS = { memory: 5_000, redis: 15_000 }

function openFollower(app, job) {
  const { settings, pool, storeRedis, log, nowMs, stopping } = app
  const { name, tenant, release, hangs, scale } = settings
  const store = redisCacheStore(storeRedis, { prefix: `${tenant}:follow:` })
  const cache = createCache(job === 'redis' ? { store, storeTimeoutMs: 3_000 } : {})
  const load = async (id) => (await pool.query('select n from followed where id = $1', [id])).rows[0]?.n
  // Each release has its own namespace, which the other release's handler does not know.
  const rows = cache.namespace(`rows-${release}`, { load, ttlMs: () => 3_600_000 })
  const handlers = { followed: (row) => (hangs ? hang() : rows.invalidate(row.id)) }
  const id = `${tenant}/${name}/${job}/1`
  let isFollowing = false

  /** Caches a row, changes it, and polls the cache until it has the new value or is too late. */
  async function work() {
    if (!isFollowing) await cache.follow(postgresChanges(pool), handlers)
    isFollowing = true

    await rows.get(id)
    // Writes `scale` rows whose ids end in 1, 2 and so on. Only the first one is read.
    const written = await pool.query(
      `insert into followed select $1::text || generate_series(1, ${scale}), 1
      on conflict (id) do update set n = followed.n + 1 returning n`,
      [id.slice(0, -1)],
    )

    for (const committedAtMs = nowMs(); !stopping.aborted; await pause(100, stopping)) {
      const isLate = nowMs() - committedAtMs > MAX_LAG_MS[job]
      const n = await rows.get(id)
      if (n === written.rows[0].n) return log('done', { job })
      // The read is stale only if the database has a newer value. A server that lost the write has the old one too.
      if (isLate) return n === (await load(id)) || log('stale', { job, committedAtMs })
    }
  }
  return { work, close: () => cache.close().catch(() => {}) }
}

async function withBothCaches(app, use) {
  const run = async (job) => {
    const { work, close } = openFollower(app, job)
    await use(job, work)
    await close()
  }
  await Promise.all(['memory', 'redis'].map(run))
}

export const run = (app) => withBothCaches(app, (job, work) => repeat(app, job, work, 300))
export const runOnce = (app) => withBothCaches(app, (_, work) => work())
