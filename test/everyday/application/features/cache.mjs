// A Redis cache of counters. Release 2 changes the shape of the values, adds tags and shortens the TTL.
import { createCache } from 'holdfast/cache'
import { redisCacheStore, redisConnection } from 'holdfast/redis'
import { Cluster } from 'ioredis'
import { hang, pause, repeat } from '../repeat.mjs'

function openCounters({ settings, pool, storeRedis, log, nowMs }) {
  const { tenant, release, hangs, scale, ttlMs, clusterPorts } = settings
  const seeds = clusterPorts?.map((port) => ({ host: '127.0.0.1', port }))
  const cluster = seeds && redisConnection(() => new Cluster(seeds))
  // A busy machine must not count as an outage.
  const store = redisCacheStore(cluster ?? storeRedis, { prefix: `${tenant}:cache:` })
  const cache = createCache({ store, storeTimeoutMs: 5_000 })

  const field = release === 1 ? 'n' : 'count'
  const counters = cache.namespace('counters', {
    ttlMs: 600_000 / release,
    loadTimeoutMs: ttlMs,
    ...(release === 2 && { shapeVersion: 2, tags: () => ['counters'] }),
    async load(id) {
      if (hangs) await hang()
      const { rows } = await pool.query('select n from cached_counters where tenant = $1 and id = $2', [tenant, id])
      return { tenant, [field]: rows[0]?.n ?? 0 }
    },
  })
  const incrementSql =
    'insert into cached_counters as c values ($1, $2, 1) on conflict (tenant, id) do update set n = c.n + 1 returning n'

  /** Returns whether the read was a hit. */
  async function read(id) {
    const startMs = nowMs()
    const hitsBefore = counters.stats.hits
    const row = await counters.get(id)
    log('read', { id, startMs, n: row[field], rowTenant: row.tenant })
    return counters.stats.hits > hitsBefore
  }

  /** Writes one counter, and reads another. A hit after the write shows that its invalidation is not delayed. */
  async function work() {
    const [id, otherId] = [0, 1].map(() => Math.floor(Math.random() * 5 * scale))
    await read(otherId)

    const { rows } = await counters.update(id, () => pool.query(incrementSql, [tenant, id]))
    await read(id)
    const isHit = await read(id)
    if (isHit) log('done', { job: 'counters', id, n: rows[0].n })
    return isHit
  }

  async function close() {
    await cache.close().catch((error) => log('failed', { message: error.message }))
    cluster?.close()
  }
  return { work, close }
}

export async function run(app) {
  const { work, close } = openCounters(app)
  await repeat(app, 'counters', work, 200)
  await close()
}

export async function runOnce(app) {
  const { work, close } = openCounters(app)
  while (!(await work())) await pause(50)
  await close()
}
