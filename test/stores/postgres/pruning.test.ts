// Processes that make one call each keep the tables of leases and records small.
import type pg from 'pg'
import { expect, it } from 'vitest'
import { once, onceInTransaction } from '../../../src/idempotency/index.js'
import { postgresRecords, postgresStore } from '../../../src/stores/postgres/index.js'
import { createPgPool } from './clients.js'
import { acquireOrThrow, PostgresFixture, uniqueName } from './harness.js'

const bench = PostgresFixture.forSuite()
const OLD = 1_000

const addOldRecords = (table: string, rows = OLD) =>
  bench.server.sql(`insert into ${table} select 'old-' || n, 2, 'same', 'c', 'h', n, 1, false, 0, 1, '1'
    from generate_series(1, ${rows}) n`)

const count = async (table: string, prefix: string) =>
  (await bench.server.sql(`select 1 from ${table} where key like '${prefix}%'`)).length

interface Feature {
  fill(table: string): Promise<unknown>
  /** The whole life of a process. */
  callOnce(pool: pg.Pool, table: string, key: string): Promise<void>
}

async function fillRecords(table: string, rows = OLD): Promise<void> {
  await postgresRecords(bench.createPool(), { table }).install()
  await addOldRecords(table, rows)
}

const FEATURES: Record<string, Feature> = {
  acquire: {
    async fill(table) {
      await bench.createStore({ table }).install()
      await bench.server.sql(
        `insert into ${table} (key, token) select 'old-' || n, n from generate_series(1, ${OLD}) n`,
      )
    },
    async callOnce(pool, table, key) {
      const store = postgresStore(pool, { table, migrate: false })
      await acquireOrThrow(store, key, 'a')
      await store.close()
    },
  },
  once: {
    fill: fillRecords,
    async callOnce(pool, table, key) {
      const records = postgresRecords(pool, { table, migrate: false })
      await once(records, { key, fingerprint: 'same' }, () => 1)
      await records.close()
    },
  },
  onceInTransaction: {
    fill: fillRecords,
    async callOnce(pool, table, key) {
      const records = postgresRecords(pool, { table, migrate: false })
      const tx = await pool.connect()
      await tx.query('begin')
      await onceInTransaction(tx, records, { key, fingerprint: 'same' }, () => 1)
      await tx.query('commit')
      tx.release()
      await records.close()
    },
  },
}

it.each(Object.entries(FEATURES))(
  'processes with one %s each delete old rows, and keep the others',
  async (_, feature) => {
    const table = uniqueName('short')
    await feature.fill(table)
    let starts = 0
    for (; starts < 80 && (await count(table, 'old-')) > OLD / 10; starts++) {
      const pool = createPgPool(bench.server.url, { max: 1 })
      await feature.callOnce(pool, table, `new-${starts}`)
      await pool.end()
    }
    expect(await count(table, 'old-')).toBeLessThanOrEqual(OLD / 10)
    expect(await count(table, 'new-')).toBe(starts)
  },
)

it('a pass over a big table of records deletes a bounded number of rows, and reads no more than a sample', async () => {
  const table = uniqueName('big')
  await fillRecords(table, 50_000)
  const pool = bench.createPool({ max: 1 })
  // The statistics of an open transaction are exact.
  await pool.query('begin')
  await FEATURES.once?.callOnce(pool, table, 'new')
  const { rows } = await pool.query(`select n_tup_del::int as deleted, (seq_tup_read + idx_tup_fetch)::int as read
    from pg_stat_xact_user_tables where relname = '${table}'`)
  await pool.query('rollback')
  expect(rows[0].deleted).toBeGreaterThan(0)
  expect(rows[0].deleted).toBeLessThanOrEqual(100)
  expect(rows[0].read).toBeLessThan(5_000)
})

it('pruning skips a record that a transaction has locked', async () => {
  const table = uniqueName('locked')
  await fillRecords(table)
  const locker = await bench.connect()
  await locker.query(`begin; select from ${table} where key = 'old-1' for update`)
  expect(await postgresRecords(bench.createPool(), { table }).prune()).toBe(OLD - 1)
  await locker.query('rollback')
})

it.each([0, 1, 30])('records that were analyzed with %i rows use the index after the table has grown', async (size) => {
  const [table, pool] = [uniqueName('grown'), bench.createPool({ max: 1 })]
  const records = bench.closeAfterSuite(postgresRecords(pool, { table }))
  const addLive = (count: number) =>
    pool.query(`insert into ${table} select md5(random()::text), 2, 'same', 'c', 'h', n, 1, false, 0, 2 ^ 52, '1'
      from generate_series(1, ${count}) n`)
  const run = (key: string) => once(records, { key, fingerprint: 'same' }, () => 1)
  async function useEachStatement(): Promise<void> {
    const [key, ...batch] = [uniqueName(), uniqueName(), uniqueName(), uniqueName(), uniqueName()] as const
    for (const _ of ['first run', 'repeat']) await run(key).then(() => Promise.all(batch.map(run)))
    await records.inspect(key)
    await records.extend({ key, claim: 'other' }, 1_000, 1_000)
    await records.finish({ key, claim: 'other' }, { is: 'forgotten' }, 1_000)
  }
  const scanned = async (): Promise<number> =>
    (await pool.query(`select seq_tup_read::int as n from pg_stat_xact_user_tables where relname = '${table}'`)).rows[0]
      .n
  await records.install()
  await addLive(size)
  await pool.query(`analyze ${table}; set plan_cache_mode = force_generic_plan; begin`)
  await useEachStatement()
  await addLive(10_000)
  const before = await scanned()
  await useEachStatement()
  expect((await scanned()) - before).toBeLessThan(10_000)
  await pool.query('rollback')
})
