// A connection keeps the plans of the store's functions until the next ANALYZE, however much the tables grow. So the
// functions change planner settings to force index lookups, and those settings must have no other effect.
import type pg from 'pg'
import { expect, it, onTestFinished, vi } from 'vitest'
import type { PostgresStore } from '../../../../src/stores/postgres/index.js'
import { Pruner } from '../../../../src/stores/shared/pruning.js'
import { waitUntil } from '../../../servers/waiting.js'
import {
  acquireOrThrow,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
  waitForIdlePool,
} from '../harness.js'

// Autovacuum would analyze the grown tables, and thereby replace the plans.
const fixture = PostgresFixture.forSuite({ settings: ['autovacuum=off'] })

const ADDED_ROWS = 5_000
/** Postgres caches a plan after five executions. */
const ROUNDS_TO_CACHE = 7

/** Runs each operation on a new key, with and without other claims. */
async function runEachOperation(store: PostgresStore, pool: pg.Pool, limit: number): Promise<void> {
  const key = uniqueName()
  await acquireOrThrow(store, key, 'alone', { limit })
  await store.release(makeGrant(key, 'alone'))

  await acquireOrThrow(store, key, 'first', { limit })
  await store.acquire(makeAcquireRequest(key, 'waiter', { queue: { pollMs: HOUR_MS } }))
  await pool.query(`select holdfast_lease_v2_look($1, 'watcher', '1000')`, [key]) // registers a watcher
  await store.inspect(key)
  for (const last of [false, true]) await store.renew([{ ...makeGrant(key, 'first'), ttlMs: HOUR_MS, last }])
  await store.release(makeGrant(key, 'first'))
  await store.withdraw(key, 'waiter')

  await acquireOrThrow(store, key, 'second', { limit })
  await store.revoke(key, { force: true })
}

/** The rows and index entries that the server has read from the tables that grow. */
async function countRowsRead(pool: pg.Pool): Promise<number> {
  await pool.query('select pg_stat_force_next_flush()').catch(() => {}) // new in Postgres 15
  const { rows } = await pool.query(`select sum(pg_stat_get_tuples_returned(oid))::int as count from pg_class
    where relname like 'holdfast_lease%' and relname not like '%meta%'`)
  return rows[0].count
}

it('no operation scans a table that was analyzed while it was small and has grown since', async () => {
  // Pruning reads the rows of other keys on purpose.
  const pruning = vi.spyOn(Pruner.prototype, 'countWrite').mockReturnValue()
  onTestFinished(() => pruning.mockRestore())
  const pool = fixture.createPool({ max: 1, idleTimeoutMillis: 0 })
  const store = fixture.createStore({}, pool)
  /** Sends each operation alone, and then in batches. */
  const runWorkload = async () => {
    for (const limit of [1, 2]) await runEachOperation(store, pool, limit)
    await Promise.all([1, 1, 1, 2].map((limit) => runEachOperation(store, pool, limit)))
    await waitForIdlePool(pool)
  }

  await runWorkload()
  await pool.query('analyze')
  for (let round = 0; round < ROUNDS_TO_CACHE; round++) await runWorkload()

  const fromSeries = `from generate_series(1, ${ADDED_ROWS}) n`
  await pool.query(`
    insert into holdfast_lease (key, token) select n, 1 ${fromSeries};
    insert into holdfast_lease_waiter select n, 1, 'claim', 'holder', 0, 0, 0 ${fromSeries};
    insert into holdfast_lease_holder select n, 'claim', 'holder', 1, 2, 0, 0 ${fromSeries};
    insert into holdfast_lease_ended select n, 'claim', 0, false ${fromSeries}`)

  const rowsReadBefore = await countRowsRead(pool)
  await runWorkload()

  // The statistics are updated asynchronously, so this waits for the count to change.
  const rowsRead = await waitUntil('the count', async () => (await countRowsRead(pool)) - rowsReadBefore)
  expect(rowsRead).toBeLessThan(ADDED_ROWS)
})

// The setting makes an unavoidable scan look so expensive that JIT would compile it in each call.
it('every function that sets enable_seqscan=off also turns off JIT', async () => {
  await fixture.createStore().install()

  const jitSettings = await fixture.server.sql(
    `select distinct 'jit=off' = any(proconfig) as is_off from pg_proc where 'enable_seqscan=off' = any(proconfig)`,
  )

  expect(jitSettings).toEqual([{ is_off: true }])
})

// The commit comes after the function, and a release must not wait for the disk.
it('after the release function returns, enable_seqscan is restored, but synchronous_commit stays off', async () => {
  await fixture.createStore().install()

  const [settings] = await fixture.server.sql(`
    select current_setting('enable_seqscan') as scans, current_setting('synchronous_commit') as waits
    from holdfast_lease_v2_release('{"k":["report"],"c":["first"]}', '1000')`)

  expect(settings).toEqual({ scans: 'on', waits: 'off' })
})
