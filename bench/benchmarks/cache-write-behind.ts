// Writes through a journal against one transaction for each write.
import { createCache } from 'holdfast/cache'
import { postgresJournal } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import type pg from 'pg'
import type { SampledSubject, Samples } from '../harness/benchmark.js'
import { emptyPostgres } from '../measure/postgres.js'
import { emptyRedis } from '../measure/redis.js'

const CALLERS = 500
const ROWS = 100

const save = (tx: pg.PoolClient, entries: readonly (readonly [number, number])[]) =>
  tx.query('update items set n = new.n from unnest($1::int[], $2::int[]) as new (id, n) where items.id = new.id', [
    entries.map(([id]) => id),
    entries.map(([, n]) => n),
  ])

const subject = (name: string, journal?: { coalesce: boolean }): SampledSubject => ({
  name,
  async run(seconds, defer) {
    const [pool, redis] = await Promise.all([emptyPostgres(defer), emptyRedis(defer)])
    await pool.query(
      `create table items (id int primary key, n int); insert into items select generate_series(0, ${ROWS - 1})`,
    )
    const cache = createCache({ store: redisCacheStore(redis), storeTimeoutMs: 60_000 })
    const items = cache.namespace<number, number>(
      'items',
      journal
        ? { writeBehind: postgresJournal(pool, { save, ...journal }) }
        : { save: async (id, n) => void (await pool.query('update items set n = $2 where id = $1', [id, n])) },
    )
    await Promise.all(Array.from({ length: ROWS }, (_, id) => items.set(id, 0)))

    let writes = 0
    const startMs = performance.now()
    const caller = async () => {
      while (performance.now() - startMs < 1_000 * seconds) await items.set(writes % ROWS, ++writes)
    }
    await Promise.all(Array.from({ length: CALLERS }, caller))
    const confirmedMs = performance.now() - startMs
    await cache.close()
    // `close` saves for five seconds at most, and leaves the rest to the next cache.
    while (journal && (await pool.query('select from holdfast_journal limit 1')).rowCount) {
      const next = createCache()
      next.namespace<number, number>('items', { writeBehind: postgresJournal(pool, { save, ...journal }) })
      await next.close()
    }
    const savedMs = performance.now() - startMs
    const { rowCount } = await pool.query('select from items where n > $1', [writes - ROWS])
    if (journal && rowCount !== ROWS) throw new Error('some rows lack their last value')
    return { 'confirmed/s': (1_000 * writes) / confirmedMs, 'saved to their rows/s': (1_000 * writes) / savedMs }
  },
})

export default {
  title: `${CALLERS} callers set ${ROWS} rows in Postgres, behind a cache in Redis`,
  seconds: 0.6,
  subjects: [
    subject('one transaction each'),
    subject('write-behind', { coalesce: false }),
    subject('with coalesce', { coalesce: true }),
  ],
} satisfies Samples
