// Pruning of leases and records in MySQL: it works for short processes, is bounded, and passes open transactions by.
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { once, onceInTransaction } from '../../../src/idempotency/index.js'
import { type MysqlRecords, mysqlRecords, mysqlStore } from '../../../src/stores/mysql/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { createLenientClock } from '../shared/sql/timing.js'
import { acquireOrThrow, MysqlFixture, uniqueName } from './harness.js'

const bench = MysqlFixture.forSuite()
const clock = createLenientClock()

const numberOf = async (sql: string, pool = bench.sharedPool) =>
  Number(Object.values((await pool.query<RowDataPacket[]>(sql))[0][0] ?? {}).at(-1))
const countOf = (table: string, where = 'TRUE') => numberOf(`SELECT COUNT(*) FROM ${table} WHERE ${where}`)
const keys = (prefix: string, count: number) => Array.from({ length: count }, (_, i) => `${prefix}-${1_000 + i}`)
const run = (records: MysqlRecords, key: string) => once(records, { key, fingerprint: 'same' }, () => 'done')

/** Creates a table of records. Tables of the first releases have no index on the expiry. */
async function recordsTable({ indexed = true, expired = 0, live = 0 }): Promise<string> {
  const table = uniqueName('records')
  await bench.sharedPool.query(`CREATE TABLE ${table} (
    record_key VARBINARY(512) NOT NULL PRIMARY KEY, state TINYINT NOT NULL, fingerprint VARBINARY(2048) NOT NULL,
    claim VARBINARY(255) NOT NULL, holder VARBINARY(1024) NOT NULL, token BIGINT NOT NULL, attempt INT NOT NULL,
    after_unknown TINYINT NOT NULL, term_us BIGINT NOT NULL, keep_us BIGINT NOT NULL, end_text LONGBLOB)`)
  const row = (keepUs: number) => (key: string) => [key, 2, 'same', key, 'gone', 1, 1, 0, 0, keepUs, '1']
  const rows = [...keys('live', live).map(row(2 ** 52)), ...keys('old', expired).map(row(1))]
  if (rows.length > 0) await bench.sharedPool.query(`INSERT INTO ${table} VALUES ?`, [rows])
  if (indexed) await mysqlRecords(bench.sharedPool, { table }).install()
  return table
}

const hasIndex = async (table: string) =>
  (await countOf('information_schema.statistics', `table_name = '${table}' AND column_name = 'keep_us'`)) === 1

/** Does what a short process does: it connects, makes one call, and closes what it has opened. */
async function shortLife<Store extends { close?(): Promise<void> }>(
  open: (pool: Pool) => Store,
  call: (store: Store, pool: Pool) => Promise<unknown>,
): Promise<void> {
  const pool = bench.createPool({ connectionLimit: 2 })
  const store = open(pool)
  await call(store, pool)
  await store.close?.()
  await pool.end()
}

describe('pruning in MySQL', () => {
  it('processes with one acquire each delete the unused keys that come after many held ones', async () => {
    const table = uniqueName('leases')
    await bench.createStore({ table }).install()
    const held = keys('held', 250).map((key) => [key, 'claim', 2 ** 52])
    const rows = [...held, ...keys('old', 250).map((key) => [key, '', 1])]
    await bench.sharedPool.query(`INSERT INTO ${table} (lease_key, claim, expires_us) VALUES ?`, [rows])
    const open = (pool: Pool) => mysqlStore(pool, { table, clock })
    for (const key of keys('new', 6)) await shortLife(open, (store) => acquireOrThrow(store, key, 'a'))
    expect([await countOf(table, "claim = ''"), await countOf(table)]).toEqual([0, 256])
  })

  it('processes that prune at the same time take different pages', async () => {
    const table = uniqueName('leases')
    await bench.createStore({ table }).install()
    await bench.sharedPool.query(`INSERT INTO ${table} (lease_key) VALUES ?`, [keys('old', 600).map((key) => [key])])
    const stores = keys('young', 6).map((key) => ({ key, store: bench.createStore({ table, clock }) }))
    await Promise.all(stores.map(({ key, store }) => acquireOrThrow(store, key, 'a').then(() => store.close())))
    expect(await countOf(table, "claim = ''")).toBe(0)
  })

  it('processes with one once each delete 100 expired records each', async () => {
    const table = await recordsTable({ expired: 300, live: 250 })
    const open = (pool: Pool) => mysqlRecords(pool, { table, clock })
    for (const key of keys('new', 2)) await shortLife(open, (records) => run(records, key))
    expect([await countOf(table, 'keep_us = 1'), await countOf(table)]).toEqual([100, 352])
  })

  it('a process that only calls onceInTransaction deletes expired records, and adds the index', async () => {
    const table = await recordsTable({ indexed: false, expired: 50 })
    // The index waits one second for the commit. On this clock, that is 20 s.
    const slowed = { ...clock, monoMs: () => clock.monoMs() / 20 }
    const records = mysqlRecords(bench.sharedPool, { table, clock: slowed })
    const tx = await bench.sharedPool.getConnection()
    await tx.beginTransaction()
    await onceInTransaction(tx, records, { key: 'transfer', fingerprint: 'same' }, async () => 'done')
    await tx.commit()
    tx.release()
    await expect.poll(() => countOf(table), { timeout: 10_000 }).toBe(1)
    await expect.poll(() => hasIndex(table), { timeout: 10_000 }).toBe(true)
  })

  it('a user who may not add the index prunes without it', async () => {
    const table = await recordsTable({ indexed: false, expired: 3 })
    await bench.sharedPool.query("CREATE USER plain@'127.0.0.1'")
    await bench.sharedPool.query("GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON test.* TO plain@'127.0.0.1'")
    const records = mysqlRecords(bench.createPool({ user: 'plain' }), { table, clock })
    await records.install()
    expect([await records.prune(), await hasIndex(table)]).toEqual([3, false])
  })

  it('a pruning restores the row that keeps its cursor', async () => {
    captureWarnings()
    const table = uniqueName('leases')
    const store = bench.createStore({ table }) // The lenient clock would stretch the repair's wait beyond the timeout.
    await store.install()
    await store.prune()
    await bench.sharedPool.query(`DELETE FROM ${table}_meta`)
    expect([await store.prune(), await countOf(`${table}_meta`)]).toEqual([0, 1])
  })

  it.each([true, false])('a pass reads few of many live records (index on the expiry: %s)', async (indexed) => {
    const table = await recordsTable({ indexed, live: 3_000 })
    const pool = bench.createPool({ connectionLimit: 1 })
    const records = mysqlRecords(pool, { table, migrate: false, clock })
    await run(records, 'new')
    await records.close()
    const reads = ['next', 'rnd_next'].map((name) => numberOf(`SHOW SESSION STATUS LIKE 'Handler_read_${name}'`, pool))
    expect(Math.max(...(await Promise.all(reads)))).toBeLessThan(500)
    expect(await hasIndex(table)).toBe(indexed)
  })

  it.each([true, false])('pruning and other keys pass an open transaction (index: %s)', async (indexed) => {
    const table = await recordsTable({ indexed, expired: 1_200, live: 10 })
    const tx = await bench.sharedPool.getConnection()
    await tx.beginTransaction()
    await tx.query(`SELECT 1 FROM ${table} WHERE record_key = 'old-1005' FOR UPDATE`)
    const records = mysqlRecords(bench.sharedPool, { table, clock })
    await onceInTransaction(tx, records, { key: 'transfer', fingerprint: 'same' }, async () => 'done')
    for (const key of keys('order', 20)) expect(await run(records, key)).toBe('done')
    await records.prune({ timeoutMs: 10_000 })
    await records.close()
    expect(await countOf(table, 'keep_us = 1')).toBe(1)
    await tx.commit()
    tx.release()
  })
})
