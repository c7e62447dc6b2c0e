// Migrations, locks and privileges around a change log in Postgres: writes go on, and the follower notices gaps.
import { randomBytes } from 'node:crypto'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { changeLogFindings } from '../../../../src/cli/stores/postgres/doctor-changes.js'
import { SlotStream } from '../../../../src/stores/postgres/changes/stream.js'
import { type PostgresChangesOptions, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { openCacheWithRepairControl } from '../../../cache/follow/helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../../../cache/patterns/fixture.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'

const newWorld = useServers()

async function following({ pool, load }: CacheFixture, options: PostgresChangesOptions = {}) {
  const cache = openCacheWithRepairControl()
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  const rows: ChangedRow[] = []
  const handlers = { items: (row: ChangedRow) => rows.push(row) && items.invalidate(row.id) }
  const follow = () => cache.follow(postgresChanges(pool, options), handlers)
  const until = (id: number, n?: number) => waitUntil(`item ${id} is ${n}`, async () => (await items.get(id)) === n)
  const follower = await follow()
  await items.getMany([1, 2])
  return { cache, items, rows, follower, follow, until }
}

const openLog = ({ pool }: CacheFixture, options: PostgresChangesOptions = {}, tables = ['items']) =>
  (postgresChanges(pool, options) as ChangeSourceBackend).open(tables)

async function begin({ pool }: CacheFixture, sql: string) {
  const connection = await pool.connect()
  onTestFinished(() => connection.release(true))
  await connection.query(`begin; ${sql}`)
  return connection
}

function as(world: CacheFixture, role: string): CacheFixture {
  const pool = createPgPool(world.url.replace('postgres@', `${role}@`))
  onTestFinished(() => pool.end())
  return { ...world, pool }
}

const doctor = async ({ pool }: CacheFixture) =>
  (await changeLogFindings(pool)).map(({ level, read }) => `${level}: ${read}`).join()

/** The trigger function of the first version, which passes on each error. */
const FIRST_FUNCTION = `create or replace function holdfast_changes_record() returns trigger language plpgsql security definer as
  'begin insert into holdfast_changes (record) values (json_build_array(tg_argv[0], old, new)); return null; end';
  drop sequence holdfast_changes_missed`

describe("the application's writes", () => {
  it.each([
    'drop table holdfast_changes, holdfast_changes_log',
    'drop table holdfast_changes; drop sequence holdfast_changes_missed',
    'truncate holdfast_changes_log',
  ])('work without a follower after "%s", and the next follower misses none', async (migration) => {
    captureWarnings()
    const world = await newWorld()
    const { cache, follower, follow, until } = await following(world)
    await follower.close()
    await world.pool.query(`update items set n = 1; ${migration}; delete from items where id = 2;
      truncate items; insert into items values (1, 1); update items set n = 2`)
    await follow()
    await until(1, 2)
    await world.pool.query('update items set n = 3')
    await until(1, 3)
    expect(cache.eventTypes()).not.toContain('follow-failed')
  })

  it('do not wait for a locked log, and the cache is cleared after the unrecorded write has committed', async () => {
    const world = await newWorld()
    const { cache, items, until } = await following(world)
    const migration = await begin(world, 'lock table holdfast_changes')
    const writer = await begin(world, "set local lock_timeout = '7s'; update items set n = 1 where id = 1")
    expect((await writer.query('show lock_timeout')).rows).toEqual([{ lock_timeout: '7s' }])
    await migration.query('rollback')
    cache.skipToRepair()
    await waitUntil('the first clear', () => cache.eventTypes().includes('changes-lost'))
    expect(await items.get(1)).toBe(0)
    await writer.query('commit')
    cache.skipToRepair()
    await until(1, 1)
  })

  it('that were not recorded, and have ended before the next repair, clear the cache', async () => {
    const world = await newWorld()
    const { cache, until } = await following(world)
    const migration = await begin(world, 'lock table holdfast_changes')
    await world.pool.query('update items set n = 1')
    await migration.query('rollback')
    cache.skipToRepair()
    await until(1, 1)
  })

  it('use no transaction id besides their own', async () => {
    const world = await newWorld()
    await openLog(world, { columns: { items: ['id'] } })
    await world.pool.query('truncate holdfast_changes; update items set n = 1; update items set n = 2')
    expect(await world.count('(select distinct xmin::text from holdfast_changes) ids')).toBe(1)
  })

  it('pass while the first follower waits for an open transaction', async () => {
    const world = await newWorld()
    const slow = await begin(world, 'update items set n = 1 where id = 1')
    const opening = openLog(world)
    await waitUntil('the installation waits', () => world.count('pg_locks where not granted'))
    await world.pool.query("set local lock_timeout = '10s'; update items set n = 1 where id = 2")
    await slow.query('commit')
    expect(await (await opening).inspect()).toMatchObject({ isBlind: false })
  })
})

describe('the repair step', () => {
  it.each<[PostgresChangesOptions['from'] & string, string]>([
    ['triggers', 'alter table items alter n type int using 5'],
    ['replication', 'alter table items alter n type int using 5'],
    ['triggers', 'alter table items disable trigger user; update items set n = 5'],
    [
      'triggers',
      'alter table items disable trigger user; update items set n = 5; alter table items enable trigger user',
    ],
    ['triggers', 'update items set n = 5; truncate holdfast_changes'],
    ['triggers', 'drop function holdfast_changes_record cascade; update items set n = 5'],
    ['replication', 'alter publication holdfast_changes drop table items; update items set n = 5'],
  ])('with %s clears the cache and says so after "%s"', async (from, migration) => {
    const world = await newWorld()
    const { cache, until } = await following(world, { from })
    await world.pool.query(migration)
    cache.skipToRepair()
    await waitUntil('the report', () => cache.eventTypes().includes('changes-lost'))
    await until(1, 5)
    await world.pool.query('update items set n = 6')
    await until(1, 6)
  })

  it('finds nothing after writes, TRUNCATE and VACUUM FULL', async () => {
    const world = await newWorld()
    const log = await openLog(world)
    const before = await log.inspect()
    await world.pool.query('update items set n = 1; truncate items; create index on items (n); analyze items')
    await world.pool.query('vacuum full items')
    await log.maintain()
    await openLog(world)
    expect(await log.inspect()).toEqual(before)
    expect(await doctor(world)).toBe('ok: healthy')
  })

  it('follows a table that has become a partition, and notices a dropped partition', async () => {
    const world = await newWorld()
    await openLog(world)
    await world.pool.query(`alter table items rename to early; create table items (like early including all) partition by range (id);
      alter table items attach partition early for values from (0) to (1000)`)
    const { cache, until } = await following(world)
    await world.pool.query('update items set n = 1')
    await until(1, 1)
    await world.pool.query('drop table early')
    cache.skipToRepair()
    await until(1, undefined)
    expect(cache.events).toEqual([])
  })

  it('prunes the log and repairs the other table after a followed table was dropped', async () => {
    const world = await newWorld()
    const log = await openLog(world, {}, ['items', 'saved'])
    await world.pool.query(`insert into holdfast_changes_log select generate_series(1, 5), 1, '[]';
      drop table saved; drop trigger holdfast_changes on items`)
    await expect(log.maintain()).rejects.toThrow('existing table')
    expect([await world.count('holdfast_changes_log'), (await log.inspect()).isBlind]).toEqual([2, false])
  })

  it('upgrades the function of the first version, keeps its triggers, and only warns of default readers', async () => {
    const printed = captureWarnings()
    const world = await newWorld()
    await openLog(world)
    await world.pool.query(`${FIRST_FUNCTION}; create role by_default login; create role by_name login; create role peer login;
      alter default privileges grant select on tables to by_default, peer;
      grant select on holdfast_changes_log to by_default, by_name; grant all on holdfast_changes_log to peer`)
    const triggers = async () => (await world.pool.query('select oid, tgname, tgargs from pg_trigger')).rows
    const before = await triggers()
    expect(await doctor(world)).toContain('outdated')
    await openLog(world)
    expect(await triggers()).toEqual(before)
    const read = (role: string) => as(world, role).pool.query('select from holdfast_changes_log')
    await Promise.all([read('by_default'), read('by_name'), read('peer')])
    expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_CHANGE_LOG_READABLE: .* from by_default;/)])
    const { advice = '' } = (await changeLogFindings(world.pool))[0] ?? {}
    await world.pool.query(advice.slice(advice.indexOf('revoke all')))
    await expect(read('by_default')).rejects.toThrow('permission denied')
    expect(await doctor(world)).toBe('ok: healthy')
    await world.pool.query('drop table holdfast_changes; update items set n = 1')
  })

  it('without the right to repair warns of outdated triggers, and clears the cache while they are disabled', async () => {
    const printed = captureWarnings()
    const world = await newWorld()
    await openLog(world)
    await world.pool.query(
      `${FIRST_FUNCTION}; create role limited login; grant all on all tables in schema public to limited`,
    )
    const { cache, until } = await following(as(world, 'limited'))
    expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_TRIGGERS_OUTDATED: .*create or replace function/s)])
    await world.pool.query('alter table items disable trigger user')
    expect(await doctor(world)).toMatch(/problem: disabled.*items/)
    for (const n of [1, 2]) {
      await world.pool.query(`update items set n = ${n}`)
      cache.skipToRepair()
      await until(1, n)
    }
    expect(cache.eventTypes()).toContain('follow-failed')
  })

  it('clears the cache and names the column if a handler reads one that is not copied', async () => {
    const world = await newWorld()
    const cache = openCacheWithRepairControl()
    const items = cache.namespace('items', { ...NO_EXPIRY, load: world.load })
    const rows: string[] = []
    const handler = (row: ChangedRow) => rows.push(JSON.stringify([row, row.unknown, row.id === 2 && row.n]))
    await cache.follow(postgresChanges(world.pool, { columns: { items: ['id'] } }), { items: handler })
    await items.get(2)
    await world.pool.query('delete from items where id = 1')
    expect([await waitUntil('the row', () => rows[0]), cache.events]).toEqual(['[{"id":1},null,false]', []])
    await world.pool.query('update items set n = 1 where id = 2')
    await waitUntil('the new value', () => items.get(2))
    expect(cache.events[0]).toMatchObject({
      type: 'changes-lost',
      cause: { message: expect.stringContaining('column n,') },
    })
  })

  it('frees the slot when the pool fails, so that the server can shut down', async () => {
    const world = await newWorld()
    const log = await openLog(world, { from: 'replication' })
    const position = await log.end()
    await world.pool.query('update items set n = 1 where id = 1')
    const slot = 'pg_replication_slots where active and database = current_database()'
    await waitUntil('the stream', () => log.read(position).then(() => world.count(slot)))
    await world.pool.query('alter table holdfast_changes_log rename number to away')
    const disconnect = vi.spyOn(SlotStream.prototype, 'close')
    onTestFinished(() => disconnect.mockRestore())
    await expect(log.read(position)).rejects.toThrow()
    expect(disconnect).toHaveBeenCalled()
    await waitUntil('a free slot', async () => (await world.count(slot)) === 0)
  })

  it('creates a log that default privileges do not open', async () => {
    const world = await newWorld()
    await world.pool.query(
      'create role reporting login; alter default privileges grant all on tables to reporting, public',
    )
    await openLog(world)
    for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
      await expect(as(world, 'reporting').pool.query(`select from ${table}`)).rejects.toThrow('permission denied')
    }
  })

  it('moves a replicated table to triggers when a migration has made its updates fail', async ({ skip }) => {
    const world = await newWorld()
    skip(!(await world.postgres.isAtLeast(15)), 'column lists are new in Postgres 15')
    const { cache, follower, follow, until } = await following(world, { from: 'replication' })
    const hasVirtualColumns = await world.postgres.isAtLeast(18)
    await world.pool.query(
      hasVirtualColumns
        ? 'alter table items add twice int generated always as (2 * n) virtual'
        : 'create publication partial for table items (id, n)',
    )
    await expect(world.pool.query('update items set n = 1')).rejects.toMatchObject({ code: '42P10' })
    expect(await doctor(world)).toMatch(/problem: updates fail.*items/)
    cache.skipToRepair()
    await waitUntil('the update works', () => world.pool.query('update items set n = 1').catch(() => false))
    await until(1, 1)
    await follower.close()
    await follow()
    await world.pool.query('update items set n = 2')
    await until(1, 2)
  })
})

describe('the option columns', () => {
  it('keeps a large value out of the log, and survives the loss of a chosen column', async () => {
    const world = await newWorld()
    await world.pool.query('alter table items add body text, add org int default 7')
    await world.pool.query('update items set body = $1 where id = 1', [randomBytes(25_000).toString('hex')])
    const { rows, until } = await following(world, { columns: { items: ['id', 'org'] } })
    await world.pool.query('update items set n = 1 where id = 1')
    await until(1, 1)
    expect(rows).toEqual([1, 1].map((id) => ({ id, org: 7 })))
    await world.pool.query(
      'update items set n = 2 where id = 2; alter table items drop org; update items set n = 2 where id = 1',
    )
    await until(1, 2)
  })

  it('gives way to whole rows while two releases want different columns', async () => {
    const world = await newWorld()
    const old = await openLog(world, { columns: { items: ['n'] } })
    const next = await openLog(world, { columns: { items: ['id'] } })
    expect((await old.inspect()).isBlind).toBe(true)
    await old.maintain()
    const settled = await old.inspect()
    await next.maintain()
    expect([await next.inspect(), settled.isBlind]).toEqual([settled, false])
  })

  it('names a wrong table, column or source', async () => {
    const world = await newWorld()
    await expect(openLog(world, { columns: { itmes: ['id'] } })).rejects.toThrow('no handler')
    await expect(openLog(world, { columns: { items: ['di'] } })).rejects.toThrow('id, n')
    expect(() => openLog(world, { columns: ['id'] as never })).toThrow('for each table')
    expect(() => openLog(world, { columns: { items: ['id'] }, from: 'replication' })).toThrow('triggers')
  })
})

const warningsIn = (printed: string[]) => printed.filter((line) => line.includes('CHILD_TABLES'))

it('partitions, and children that have a copy of the trigger, get no warning', async () => {
  const [world, printed] = [await newWorld(), captureWarnings()]
  const follow = () =>
    openCacheWithRepairControl().follow(postgresChanges(world.pool), { split: () => {}, copied: () => {} })
  await world.pool.query(`create table split (id int) partition by list (id); create table copied (id int);
    create table split_1 partition of split for values in (1)`)
  await (await follow()).close()
  await world.pool.query(`create table chunk () inherits (copied); create trigger holdfast_changes
    after insert or update or delete on chunk for each row execute function holdfast_changes_record('public.copied')`)
  await follow()
  expect(warningsIn(printed)).toEqual([])
})

describe.each(['triggers', 'replication'] as const)('a table with child tables, followed with %s', (from) => {
  it('gets a warning that names the children, and is still followed', async () => {
    const [world, printed] = [await newWorld(), captureWarnings()]
    const parent = `parent_${from}` // Repeats of a warning are only counted, so each test has its own table.
    await world.pool.query(`create table ${parent} (id int); create table old () inherits (${parent})`)
    const [cache, rows] = [openCacheWithRepairControl(), [] as unknown[]]
    await cache.follow(postgresChanges(world.pool, { from }), { [parent]: (row) => rows.push(row.id) })
    expect(warningsIn(printed)).toEqual([expect.stringMatching(`child tables of public.${parent} .*: old\\.`)])
    await world.pool.query(`insert into ${parent} values (1)`)
    await waitUntil('the row', () => rows.includes(1))
  })

  it('gets a warning at the next repair for a child that is added later', async () => {
    const [world, printed, parent] = [await newWorld(), captureWarnings(), `later_${from}`]
    await world.pool.query(`create table ${parent} (id int); create table old () inherits (${parent})`)
    const cache = openCacheWithRepairControl()
    await cache.follow(postgresChanges(world.pool, { from }), { [parent]: () => {}, old: () => {} })
    expect(warningsIn(printed)).toEqual([])
    await world.pool.query('create table older () inherits (old)')
    cache.skipToRepair()
    await waitUntil('a warning', () => warningsIn(printed).some((line) => /later_.*: older\./.test(line)))
  })

  it('gets no warning if its children are followed too, and their changes reach the cache', async () => {
    const [world, printed, rows] = [await newWorld(), captureWarnings(), [] as unknown[]]
    await world.pool.query('create table old () inherits (items); insert into old values (100)')
    const handler = (row: ChangedRow) => rows.push(row.id)
    await openCacheWithRepairControl().follow(postgresChanges(world.pool, { from }), { items: handler, old: handler })
    await world.pool.query('update items set n = 1 where id = 100')
    await waitUntil('the row', () => rows.includes(100))
    expect(warningsIn(printed)).toEqual([])
  })
})
