// The publication and the slot on Postgres 18, which has rules for generated columns and can invalidate an idle slot.
import type pg from 'pg'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeLog, ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import { changeLogFindings } from '../../../../src/cli/stores/postgres/doctor-changes.js'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import { postgresChanges } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite({ major: 18, settings: ['wal_level = logical'] })
let pool: pg.Pool

beforeAll(() => {
  pool = bench.createPool()
})

// The followed table `app.users` is a partition of a table in another schema.
beforeEach(async () => {
  await pool.query(`drop publication if exists other; drop schema if exists app, root cascade;
    create schema app; create schema root; create table app.orders (id int primary key);
    create table root.people (id int primary key, n int, twice int generated always as (2 * n) stored) partition by range (id);
    create table app.users partition of root.people default; insert into app.users values (1, 0)`)
})

const has = async (rows: string) => (await pool.query(`select from ${rows}`)).rows.length > 0
const hasTriggers = () => has("pg_trigger where tgrelid = 'app.users'::regclass")
const doctor = async () => (await changeLogFindings(pool)).map(({ read }) => read)

async function open(from: 'replication' | 'triggers' = 'replication', client = pool): Promise<ChangeLog> {
  const log = await (postgresChanges(client, { from }) as ChangeSourceBackend).open(['app.users'])
  onTestFinished(() => log.release())
  return log
}

let updates = 0
/** Updates the table, and returns the changes that the log delivers up to that update. */
async function updateAndRead(log: ChangeLog, since?: string) {
  let position = since ?? (await log.end())
  const n = ++updates
  await pool.query('update app.users set n = $1', [n])
  const rows: unknown[] = []
  await waitUntil('the update', async () => {
    const batch = await log.read(position)
    position = batch?.position ?? position
    rows.push(...(batch?.changes ?? []).map(({ row }) => row))
    return batch?.changes.some(({ row }) => row?.n === n)
  })
  return rows
}

it.each([
  'all tables',
  'table app.users',
  'tables in schema app',
  'table root.people',
  'table root.people with (publish_via_partition_root)',
  'table root.people (id, n) with (publish_via_partition_root, publish_generated_columns = stored)',
  'tables in schema root',
  "all tables with (publish = 'update')",
  "all tables with (publish = 'delete')",
])('beside a publication for %s, a new table is refused, and a followed one switches to triggers', async (tables) => {
  const write = () => pool.query('update app.users set n = 0; delete from app.users where id = 2')
  await pool.query(`create publication other for ${tables}`)
  await expect(open()).rejects.toThrow('without its generated columns')
  await write()

  await pool.query('drop publication other')
  await open()
  await pool.query(`create publication other for ${tables}`)
  await expect(write()).rejects.toThrow(/cannot (update|delete from) table/)
  expect(await doctor()).toEqual(['updates fail on app.users'])
  await updateAndRead(await open())
  await write()
  expect([await hasTriggers(), await doctor()]).toEqual([true, ['healthy']])
})

it('a repair makes a table with a new virtual column writable beside a publication of stored columns', async () => {
  await pool.query('create publication other for all tables with (publish_generated_columns = stored)')
  const log = await open()
  await pool.query('alter table root.people add thrice int generated always as (3 * n) virtual')
  await log.maintain()
  await updateAndRead(log)
  expect(await hasTriggers()).toBe(true)
})

it.each([
  'table app.orders',
  "all tables with (publish = 'insert')",
  "table root.people (id) with (publish_via_partition_root, publish = 'insert')",
  'all tables with (publish_generated_columns = stored)',
])('beside a publication for %s, a table is followed by replication', async (tables) => {
  await pool.query(`create publication other for ${tables}`)
  await updateAndRead(await open())
  expect([await hasTriggers(), await doctor()]).toEqual([false, ['healthy']])
})

it('a table without generated columns is followed by replication beside a publication for all tables', async () => {
  await pool.query('alter table root.people drop twice; create publication other for all tables')
  await updateAndRead(await open())
  expect(await hasTriggers()).toBe(false)
})

it("a table stays with replication if only the follower's publication omits generated columns, as after pg_upgrade", async () => {
  await open()
  await pool.query('alter publication holdfast_changes set (publish_generated_columns = none)')
  await updateAndRead(await open())
  expect(await hasTriggers()).toBe(false)
})

it('a follower starts while a migration has locked a table of another publication', async () => {
  await pool.query('create publication other for table app.orders')
  const migration = await bench.connect()
  onTestFinished(async () => void (await migration.query('rollback')))
  await migration.query('begin; alter table app.orders add note text')
  await open('triggers')
  expect(await hasTriggers()).toBe(true)
})

it('the search for conflicting publications is too cheap for the server to compile it', async () => {
  const catalog = vi.spyOn(CacheTables.prototype, 'catalog')
  onTestFinished(() => catalog.mockRestore())
  await open()
  const [sql, ...values] = catalog.mock.calls.find(([text]) => text.includes('pg_depend')) ?? []
  const [{ Plan }] = (await pool.query(`explain (format json) ${sql}`, values)).rows[0]['QUERY PLAN']
  expect(Plan['Total Cost']).toBeLessThan(Number((await pool.query('show jit_above_cost')).rows[0].jit_above_cost))
})

it('a dropped publication is repaired while the stream is open, and the caches are cleared', async () => {
  const log = await open()
  await updateAndRead(log)
  const position = await log.end()
  await pool.query('drop publication holdfast_changes; update app.users set n = 0')
  await log.maintain()
  expect(await updateAndRead(log, position)).toContain(null)
})

it('a slot that the server has invalidated as idle is replaced, and the caches are cleared', async () => {
  const setIdleTimeout = async (value: string) => {
    await pool.query(`alter system set idle_replication_slot_timeout = '${value}'`)
    await pool.query('select pg_reload_conf()')
  }
  const log = await open()
  const position = await log.end()
  await setIdleTimeout('1s')
  await waitUntil('an invalid slot', async () => {
    await pool.query('checkpoint')
    return has("pg_replication_slots where invalidation_reason = 'idle_timeout'")
  })
  await setIdleTimeout('0')
  await expect(log.read(position)).rejects.toThrow('slot is missing or lost')
  await log.maintain()
  expect(await updateAndRead(log, position)).toContain(null)
})

it('a lost slot is replaced only when the database accepts the record that clears the caches', async () => {
  const log = await open()
  const position = await log.end()
  await waitUntil('a free slot', () => has('pg_replication_slots where not active'))
  await pool.query('select pg_drop_replication_slot(slot_name) from pg_replication_slots')
  await pool.query('alter database postgres set default_transaction_read_only = on')
  await expect(open('replication', bench.createPool())).rejects.toThrow('default_transaction_read_only')
  await bench.server.sql('begin read write; alter database postgres reset all; commit')
  expect(await has('pg_replication_slots')).toBe(false)
  expect(await updateAndRead(await open(), position)).toContain(null)
})
