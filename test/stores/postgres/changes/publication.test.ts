// The publication and the slot on Postgres 18, which can invalidate an idle slot and has rules for generated columns:
// it rejects updates of a followed table if any publication of that table omits one of them.
//
// A change whose row is null tells the caches to clear themselves.
import type pg from 'pg'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeLog, ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import { changeLogFindings } from '../../../../src/cli/stores/postgres/doctor-changes.js'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import { postgresChanges } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite({ major: 18, settings: ['wal_level = logical'] })
let pool: pg.Pool

beforeAll(() => {
  pool = fixture.createPool()
})

// The followed table `app.users` has a stored generated column, and is a partition of a table in another schema.
beforeEach(async () => {
  await pool.query(`drop publication if exists other; drop schema if exists app, root cascade;
    create schema app; create schema root; create table app.orders (id int primary key);
    create table root.people (id int primary key, n int, twice int generated always as (2 * n) stored) partition by range (id);
    create table app.users partition of root.people default; insert into app.users values (1, 0)`)
})

const hasRows = async (fromClause: string) => (await pool.query(`select from ${fromClause}`)).rows.length > 0
const hasTriggers = () => hasRows("pg_trigger where tgrelid = 'app.users'::regclass")
const runDoctor = async () => (await changeLogFindings(pool)).map(({ read }) => read)

async function openLog(from: 'replication' | 'triggers' = 'replication', client = pool): Promise<ChangeLog> {
  const log = await (postgresChanges(client, { from }) as ChangeSourceBackend).open(['app.users'])
  onTestFinished(() => log.release())
  return log
}

let updateCount = 0
/** Updates the table, and returns the rows that the log delivers up to that update. Fails if it never arrives. */
async function updateAndRead(log: ChangeLog, startPosition?: string) {
  let position = startPosition ?? (await log.end())
  const newValue = ++updateCount
  await pool.query('update app.users set n = $1', [newValue])

  const rows: unknown[] = []
  await waitUntil('the update', async () => {
    const batch = await log.read(position)
    position = batch?.position ?? position
    rows.push(...(batch?.changes ?? []).map(({ row }) => row))
    return batch?.changes.some(({ row }) => row?.n === newValue)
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
])('beside a publication for %s, a new table is rejected, and a followed one switches to triggers', async (target) => {
  const updateAndDelete = () => pool.query('update app.users set n = 0; delete from app.users where id = 2')

  // If the other publication comes first, the follower is rejected and the table stays writable.
  await pool.query(`create publication other for ${target}`)
  await expect(openLog()).rejects.toThrow('without its generated columns')
  await updateAndDelete()

  // If the follower comes first, the other publication makes writes fail.
  await pool.query('drop publication other')
  await openLog()
  await pool.query(`create publication other for ${target}`)
  await expect(updateAndDelete()).rejects.toThrow(/cannot (update|delete from) table/)
  expect(await runDoctor()).toEqual(['updates fail on app.users'])

  // The next start repairs that.
  await updateAndRead(await openLog())
  await updateAndDelete()
  expect(await hasTriggers()).toBe(true)
  expect(await runDoctor()).toEqual(['healthy'])
})

it('a repair makes a table with a new virtual column writable beside a publication of stored columns', async () => {
  await pool.query('create publication other for all tables with (publish_generated_columns = stored)')
  const log = await openLog()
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
])('beside a publication for %s, a table is followed by replication', async (target) => {
  await pool.query(`create publication other for ${target}`)

  await updateAndRead(await openLog())

  expect(await hasTriggers()).toBe(false)
  expect(await runDoctor()).toEqual(['healthy'])
})

it('a table without generated columns is followed by replication beside a publication for all tables', async () => {
  await pool.query('alter table root.people drop twice; create publication other for all tables')

  await updateAndRead(await openLog())

  expect(await hasTriggers()).toBe(false)
})

it("replication continues if only Holdfast's publication omits generated columns, as after pg_upgrade", async () => {
  await openLog()
  await pool.query('alter publication holdfast_changes set (publish_generated_columns = none)')

  await updateAndRead(await openLog())

  expect(await hasTriggers()).toBe(false)
})

// A query of pg_publication_tables would wait for the locks of all published tables.
it('a follower starts while a migration has locked a table of another publication', async () => {
  await pool.query('create publication other for table app.orders')
  const migration = await fixture.connect()
  onTestFinished(async () => void (await migration.query('rollback')))
  await migration.query('begin; alter table app.orders add note text')

  await openLog('triggers')

  expect(await hasTriggers()).toBe(true)
})

it('the query for conflicting publications costs less than jit_above_cost, so it is not JIT-compiled', async () => {
  const catalogSpy = vi.spyOn(CacheTables.prototype, 'catalog')
  onTestFinished(() => catalogSpy.mockRestore())
  await openLog()
  const [sql, ...values] = catalogSpy.mock.calls.find(([text]) => text.includes('pg_depend')) ?? []

  const [{ Plan }] = (await pool.query(`explain (format json) ${sql}`, values)).rows[0]['QUERY PLAN']

  expect(Plan['Total Cost']).toBeLessThan(Number((await pool.query('show jit_above_cost')).rows[0].jit_above_cost))
})

it('a dropped publication is repaired while the stream is open, and the caches are cleared', async () => {
  const log = await openLog()
  await updateAndRead(log) // opens the stream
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
  const log = await openLog()
  const position = await log.end()

  // The server applies the timeout at a checkpoint. It is then turned off, so that the new slot stays valid.
  await setIdleTimeout('1s')
  await waitUntil('an invalid slot', async () => {
    await pool.query('checkpoint')
    return hasRows("pg_replication_slots where invalidation_reason = 'idle_timeout'")
  })
  await setIdleTimeout('0')
  await expect(log.read(position)).rejects.toThrow('slot is missing or lost')

  await log.maintain()
  expect(await updateAndRead(log, position)).toContain(null)
})

// A read-only database would create the slot, but reject the record that clears the caches.
it('a lost slot is not replaced while the database is read-only, so the caches are still cleared later', async () => {
  const log = await openLog()
  const position = await log.end()
  await waitUntil('a free slot', () => hasRows('pg_replication_slots where not active'))
  await pool.query('select pg_drop_replication_slot(slot_name) from pg_replication_slots')

  // The setting affects only new connections, so this attempt uses a new pool.
  await pool.query('alter database postgres set default_transaction_read_only = on')
  await expect(openLog('replication', fixture.createPool())).rejects.toThrow('default_transaction_read_only')
  await fixture.server.sql('begin read write; alter database postgres reset all; commit')
  expect(await hasRows('pg_replication_slots')).toBe(false)

  expect(await updateAndRead(await openLog(), position)).toContain(null)
})
