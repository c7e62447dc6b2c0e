// Measures how fast `cache.follow` works through a backlog of changes, how much memory that takes, and how long a
// single change takes to reach the cache once the follower has caught up.
import { setTimeout } from 'node:timers/promises'
import { createCache } from 'holdfast/cache'
import { postgresChanges } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import pg from 'pg'
import { PostgresServer } from '../../test/servers/postgres.js'
import { waitUntil } from '../../test/servers/waiting.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'
import { heapBytes } from '../harness/heap.js'
import { emptyRedis } from '../measure/redis.js'

const BACKLOG = process.env.HOLDFAST_SOAK === '1' ? 1_000_000 : 20_000
const SOURCES = ['triggers', 'replication'] as const

let server: PostgresServer | undefined

async function measure(from: (typeof SOURCES)[number], defer: Defer): Promise<Sample> {
  server ??= await PostgresServer.start({ settings: ['wal_level = logical', 'fsync = on'] })
  const pool = new pg.Pool({ connectionString: server.url })
  defer(() => pool.end())
  await pool.query(`select pg_drop_replication_slot(slot_name) from pg_replication_slots;
    drop schema public cascade; create schema public;
    create table items (id int primary key, n int); insert into items select generate_series(1, ${BACKLOG}), 0`)

  const redis = await emptyRedis(defer)
  const cache = createCache({ store: redisCacheStore(redis), storeTimeoutMs: 60_000 })
  defer(() => cache.close())
  const load = async (id: number) => (await pool.query('select n from items where id = $1', [id])).rows[0].n
  const items = cache.namespace('items', { load, ttlMs: 3_600_000 })
  const follow = () => cache.follow(postgresChanges(pool, { from }), { items: (row) => items.invalidate(row.id) })
  const waitForLastRowValue = (n: number) =>
    waitUntil('the new value', async () => (await items.get(BACKLOG)) === n, 600_000)

  // Start and stop a follower so that changes are recorded, and then build the backlog while none is running.
  await (await follow()).close()
  await waitForLastRowValue(0)
  await pool.query('update items set n = 1')

  const heapBefore = heapBytes()
  const startedAtMs = performance.now()
  await follow()
  // An update calls the handler twice, with the old row and with the new one, so this count is the halfway point.
  await waitUntil('half of the backlog', () => items.stats.invalidations >= BACKLOG, 600_000)
  const heapGrowth = heapBytes() - heapBefore
  await waitForLastRowValue(1)
  const elapsedMs = performance.now() - startedAtMs
  if (items.stats.invalidations !== 2 * BACKLOG) throw new Error('a handler call is missing or repeated')

  const delaysMs: number[] = []
  for (let n = 2; n <= 5; n++) {
    await setTimeout(10) // An update just after a poll has the longest wait.
    await pool.query('update items set n = $1 where id = $2', [n, BACKLOG])
    const committedAtMs = performance.now()
    await waitForLastRowValue(n)
    delaysMs.push(performance.now() - committedAtMs)
  }
  return {
    'changes/s': (1_000 * BACKLOG) / elapsedMs,
    'longest delay at rest, ms': Math.max(...delaysMs),
    'heap growth, MiB': heapGrowth / 2 ** 20,
  }
}

export default {
  title: `Following Postgres into Redis: a backlog of ${BACKLOG} updated rows, then single updates`,
  seconds: 1, // Ignored, because a sample is always one backlog.
  subjects: SOURCES.map((name) => ({ name, run: (_, defer) => measure(name, defer) })),
} satisfies Samples
