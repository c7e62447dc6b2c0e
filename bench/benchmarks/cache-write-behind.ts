// Compares write-behind, which confirms a write once it is in a journal table, with one transaction for each write.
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

const createSubject = (name: string, journal?: { coalesce: boolean }): SampledSubject => ({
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
    const startedAtMs = performance.now()
    const runCaller = async () => {
      while (performance.now() - startedAtMs < 1_000 * seconds) await items.set(writes % ROWS, ++writes)
    }
    await Promise.all(Array.from({ length: CALLERS }, runCaller))
    const confirmedAfterMs = performance.now() - startedAtMs

    await cache.close()
    // `close` saves for five seconds at most, and leaves the rest to the next cache.
    while (journal && (await pool.query('select from holdfast_journal limit 1')).rowCount) {
      const nextCache = createCache()
      nextCache.namespace<number, number>('items', { writeBehind: postgresJournal(pool, { save, ...journal }) })
      await nextCache.close()
    }
    const savedAfterMs = performance.now() - startedAtMs

    // Each write stores its sequence number in the next row in turn, so the last `ROWS` writes cover every row.
    const { rowCount } = await pool.query('select from items where n > $1', [writes - ROWS])
    if (journal && rowCount !== ROWS) throw new Error('some rows lack their last value')
    return {
      'confirmed/s': (1_000 * writes) / confirmedAfterMs,
      'saved to their rows/s': (1_000 * writes) / savedAfterMs,
    }
  },
})

export default {
  title: `${CALLERS} callers set ${ROWS} rows in Postgres, behind a cache in Redis`,
  seconds: 0.6,
  subjects: [
    createSubject('one transaction each'),
    createSubject('write-behind', { coalesce: false }),
    createSubject('with coalesce', { coalesce: true }),
  ],
} satisfies Samples
