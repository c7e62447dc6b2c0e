// Migrations, locks and privileges can damage a change log in Postgres. The application's writes must still succeed,
// and the follower must notice the changes that it has missed.
//
// Triggers record changes in the inbox table, `holdfast_changes`, from which they move to `holdfast_changes_log`.
// `inspect().isBlind` is true while changes are not being recorded.
import { randomBytes } from 'node:crypto'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { changeLogFindings } from '../../../../src/cli/stores/postgres/doctor-changes.js'
import { SlotStream } from '../../../../src/stores/postgres/changes/stream.js'
import { type PostgresChangesOptions, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { openCacheWithRepairControl } from '../../../cache/follow/helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../../../cache/patterns/fixture.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'

const createFixture = useServers()

/** Follows the table `items` with a new cache, in which the items 1 and 2 are cached. */
async function followItems({ pool, load }: CacheFixture, options: PostgresChangesOptions = {}) {
  const cache = openCacheWithRepairControl()
  const items = cache.namespace('items', { ...NO_EXPIRY, load })
  const handledRows: ChangedRow[] = []
  const handlers = { items: (row: ChangedRow) => handledRows.push(row) && items.invalidate(row.id) }
  const startFollower = () => cache.follow(postgresChanges(pool, options), handlers)
  const waitForItem = (id: number, value?: number) =>
    waitUntil(`item ${id} is ${value}`, async () => (await items.get(id)) === value)

  const follower = await startFollower()
  await items.getMany([1, 2])
  return { cache, items, handledRows, follower, startFollower, waitForItem }
}

const openLog = ({ pool }: CacheFixture, options: PostgresChangesOptions = {}, tables = ['items']) =>
  (postgresChanges(pool, options) as ChangeSourceBackend).open(tables)

/** Runs `sql` in a transaction, and leaves that open. */
async function beginTransaction({ pool }: CacheFixture, sql: string) {
  const connection = await pool.connect()
  onTestFinished(() => connection.release(true))
  await connection.query(`begin; ${sql}`)
  return connection
}

/** Returns a copy of the fixture whose pool connects as `role`. */
function withRole(fixture: CacheFixture, role: string): CacheFixture {
  const pool = createPgPool(fixture.url.replace('postgres@', `${role}@`))
  onTestFinished(() => pool.end())
  return { ...fixture, pool }
}

const runDoctor = async ({ pool }: CacheFixture) =>
  (await changeLogFindings(pool)).map(({ level, read }) => `${level}: ${read}`).join()

/** Installs the trigger function of the first version, whose errors make the application's write fail. */
const DOWNGRADE_SQL = `create or replace function holdfast_changes_record() returns trigger language plpgsql security definer as
  'begin insert into holdfast_changes (record) values (json_build_array(tg_argv[0], old, new)); return null; end';
  drop sequence holdfast_changes_missed`

describe("the application's writes", () => {
  it.each([
    'drop table holdfast_changes, holdfast_changes_log',
    'drop table holdfast_changes; drop sequence holdfast_changes_missed',
    'truncate holdfast_changes_log',
  ])('writes succeed without a follower after "%s", and the next follower serves no stale value', async (migration) => {
    captureWarnings() // silences the warning about the repair
    const fixture = await createFixture()
    const { cache, follower, startFollower, waitForItem } = await followItems(fixture)
    await follower.close()

    await fixture.pool.query(`update items set n = 1; ${migration}; delete from items where id = 2;
      truncate items; insert into items values (1, 1); update items set n = 2`)
    await startFollower()
    await waitForItem(1, 2)

    await fixture.pool.query('update items set n = 3')
    await waitForItem(1, 3)
    expect(cache.eventTypes()).not.toContain('follow-failed')
  })

  it('a write does not wait for a locked inbox, and the cache is cleared again after it has committed', async () => {
    const fixture = await createFixture()
    const { cache, items, waitForItem } = await followItems(fixture)

    // The write is not recorded, and stays uncommitted. The trigger must restore the writer's own lock timeout.
    const migration = await beginTransaction(fixture, 'lock table holdfast_changes')
    const writer = await beginTransaction(fixture, "set local lock_timeout = '7s'; update items set n = 1 where id = 1")
    expect((await writer.query('show lock_timeout')).rows).toEqual([{ lock_timeout: '7s' }])
    await migration.query('rollback')

    // The first clear comes before the commit, so the cache loads the old value again.
    cache.skipToRepair()
    await waitUntil('the first clear', () => cache.eventTypes().includes('changes-lost'))
    expect(await items.get(1)).toBe(0)

    await writer.query('commit')
    cache.skipToRepair()
    await waitForItem(1, 1)
  })

  it('an unrecorded write that has committed before the next repair clears the cache', async () => {
    const fixture = await createFixture()
    const { cache, waitForItem } = await followItems(fixture)

    const migration = await beginTransaction(fixture, 'lock table holdfast_changes')
    await fixture.pool.query('update items set n = 1')
    await migration.query('rollback')

    cache.skipToRepair()
    await waitForItem(1, 1)
  })

  // A write inside a PL/pgSQL exception block would use up a transaction id for each row.
  it("the trigger uses no transaction id besides the write's own", async () => {
    const fixture = await createFixture()
    await openLog(fixture, { columns: { items: ['id'] } })

    await fixture.pool.query('truncate holdfast_changes; update items set n = 1; update items set n = 2')

    expect(await fixture.count('(select distinct xmin::text from holdfast_changes) ids')).toBe(1)
  })

  it('a write succeeds while the first follower waits for an open transaction to create its triggers', async () => {
    const fixture = await createFixture()
    const slowWriter = await beginTransaction(fixture, 'update items set n = 1 where id = 1')
    const opening = openLog(fixture)
    await waitUntil('the installation waits', () => fixture.count('pg_locks where not granted'))

    // This write queues behind the installation's request for a table lock, and fails unless that request gives way.
    await fixture.pool.query("set local lock_timeout = '10s'; update items set n = 1 where id = 2")

    await slowWriter.query('commit')
    expect(await (await opening).inspect()).toMatchObject({ isBlind: false })
  })
})

describe('the repair of a change log', () => {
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
  ])('with %s, a repair clears the cache and emits changes-lost after "%s"', async (from, migration) => {
    const fixture = await createFixture()
    const { cache, waitForItem } = await followItems(fixture, { from })

    await fixture.pool.query(migration)
    cache.skipToRepair()
    await waitUntil('the report', () => cache.eventTypes().includes('changes-lost'))
    await waitForItem(1, 5)

    await fixture.pool.query('update items set n = 6')
    await waitForItem(1, 6)
  })

  it('a repair finds nothing wrong after writes, TRUNCATE, a new index and VACUUM FULL', async () => {
    const fixture = await createFixture()
    const log = await openLog(fixture)
    const inspectionBefore = await log.inspect()

    await fixture.pool.query('update items set n = 1; truncate items; create index on items (n); analyze items')
    await fixture.pool.query('vacuum full items')
    await log.maintain()
    await openLog(fixture)

    expect(await log.inspect()).toEqual(inspectionBefore)
    expect(await runDoctor(fixture)).toBe('ok: healthy')
  })

  it('a table that has become a partition is still followed, and dropping it clears the cache', async () => {
    const fixture = await createFixture()
    await openLog(fixture)
    await fixture.pool.query(`alter table items rename to early; create table items (like early including all) partition by range (id);
      alter table items attach partition early for values from (0) to (1000)`)

    const { cache, waitForItem } = await followItems(fixture)
    await fixture.pool.query('update items set n = 1')
    await waitForItem(1, 1)

    await fixture.pool.query('drop table early')
    cache.skipToRepair()
    await waitForItem(1, undefined)
    expect(cache.events).toEqual([])
  })

  it('after one followed table was dropped, maintenance still prunes the log and repairs the other table', async () => {
    const fixture = await createFixture()
    const log = await openLog(fixture, {}, ['items', 'saved'])
    // The five batches have long expired, since their time is 1.
    await fixture.pool.query(`insert into holdfast_changes_log select generate_series(1, 5), 1, '[]';
      drop table saved; drop trigger holdfast_changes on items`)

    await expect(log.maintain()).rejects.toThrow('existing table')

    // Batch 0 and the newest expired batch are always kept.
    expect(await fixture.count('holdfast_changes_log')).toBe(2)
    expect((await log.inspect()).isBlind).toBe(false)
  })

  it('an upgrade keeps the triggers, and warns only about roles that read the log by default privileges', async () => {
    const warnings = captureWarnings(hasNoEvent)
    const fixture = await createFixture()
    await openLog(fixture)
    // `by_default` reads through default privileges, and `by_name` through an explicit grant. `peer` may also insert,
    // so it could be another follower.
    await fixture.pool.query(`${DOWNGRADE_SQL}; create role by_default login; create role by_name login; create role peer login;
      alter default privileges grant select on tables to by_default, peer;
      grant select on holdfast_changes_log to by_default, by_name; grant all on holdfast_changes_log to peer`)
    const listTriggers = async () => (await fixture.pool.query('select oid, tgname, tgargs from pg_trigger')).rows
    const triggersBefore = await listTriggers()
    expect(await runDoctor(fixture)).toContain('outdated')

    // The upgrade revokes nothing itself.
    await openLog(fixture)
    expect(await listTriggers()).toEqual(triggersBefore)
    const readLogAs = (role: string) => withRole(fixture, role).pool.query('select from holdfast_changes_log')
    await Promise.all([readLogAs('by_default'), readLogAs('by_name'), readLogAs('peer')])
    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_CHANGE_LOG_READABLE: .* from by_default;/)])

    // The SQL in doctor's advice does.
    const { advice = '' } = (await changeLogFindings(fixture.pool))[0] ?? {}
    await fixture.pool.query(advice.slice(advice.indexOf('revoke all')))
    await expect(readLogAs('by_default')).rejects.toThrow('permission denied')
    expect(await runDoctor(fixture)).toBe('ok: healthy')

    // Unlike the first version, the upgraded function lets a write succeed without the inbox.
    await fixture.pool.query('drop table holdfast_changes; update items set n = 1')
  })

  it('a follower that may not repair warns of outdated triggers, and clears its cache if they are off', async () => {
    const warnings = captureWarnings(hasNoEvent)
    const fixture = await createFixture()
    await openLog(fixture)
    await fixture.pool.query(
      `${DOWNGRADE_SQL}; create role limited login; grant all on all tables in schema public to limited`,
    )

    const { cache, waitForItem } = await followItems(withRole(fixture, 'limited'))
    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_TRIGGERS_OUTDATED: .*:\n.*create or replace function/s)])

    await fixture.pool.query('alter table items disable trigger user')
    expect(await runDoctor(fixture)).toMatch(/problem: disabled.*items/)
    for (const value of [1, 2]) {
      await fixture.pool.query(`update items set n = ${value}`)
      cache.skipToRepair()
      await waitForItem(1, value)
    }
    expect(cache.eventTypes()).toContain('follow-failed')
  })

  it('if a handler reads a column that is not recorded, the cache is cleared and the event names it', async () => {
    const fixture = await createFixture()
    const cache = openCacheWithRepairControl()
    const items = cache.namespace('items', { ...NO_EXPIRY, load: fixture.load })
    const handlerReads: string[] = []
    // The handler reads the unrecorded column `n` only for item 2. `unknown` is not a column, so reading it is harmless.
    const handler = (row: ChangedRow) => handlerReads.push(JSON.stringify([row, row.unknown, row.id === 2 && row.n]))
    await cache.follow(postgresChanges(fixture.pool, { columns: { items: ['id'] } }), { items: handler })
    await items.get(2)

    await fixture.pool.query('delete from items where id = 1')
    expect(await waitUntil('the row', () => handlerReads[0])).toBe('[{"id":1},null,false]')
    expect(cache.events).toEqual([])

    await fixture.pool.query('update items set n = 1 where id = 2')
    await waitUntil('the new value', () => items.get(2))
    expect(cache.events[0]).toMatchObject({
      type: 'changes-lost',
      cause: { message: expect.stringContaining('column n,') },
    })
  })

  // A server that is shutting down rejects queries, but waits for an open stream to confirm its changes.
  it('a failed query closes the stream and frees the slot, so that the server can shut down', async () => {
    const fixture = await createFixture()
    const log = await openLog(fixture, { from: 'replication' })
    const position = await log.end()
    await fixture.pool.query('update items set n = 1 where id = 1')
    const activeSlots = 'pg_replication_slots where active and database = current_database()'
    await waitUntil('the stream', () => log.read(position).then(() => fixture.count(activeSlots)))

    // Renaming a column makes the next read fail.
    await fixture.pool.query('alter table holdfast_changes_log rename number to away')
    const closeSpy = vi.spyOn(SlotStream.prototype, 'close')
    onTestFinished(() => closeSpy.mockRestore())
    await expect(log.read(position)).rejects.toThrow()

    expect(closeSpy).toHaveBeenCalled()
    await waitUntil('a free slot', async () => (await fixture.count(activeSlots)) === 0)
  })

  it('default privileges do not let other roles read a new change log', async () => {
    const fixture = await createFixture()
    await fixture.pool.query(
      'create role reporting login; alter default privileges grant all on tables to reporting, public',
    )

    await openLog(fixture)

    for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
      await expect(withRole(fixture, 'reporting').pool.query(`select from ${table}`)).rejects.toThrow(
        'permission denied',
      )
    }
  })

  it('a repair switches a replicated table to triggers if a migration has made its updates fail', async ({ skip }) => {
    const fixture = await createFixture()
    skip(!(await fixture.postgres.isAtLeast(15)), 'column lists are new in Postgres 15')
    const { cache, follower, startFollower, waitForItem } = await followItems(fixture, { from: 'replication' })

    // Either migration leaves a column unpublished. Postgres then rejects updates with invalid_column_reference (42P10).
    const hasVirtualColumns = await fixture.postgres.isAtLeast(18)
    await fixture.pool.query(
      hasVirtualColumns
        ? 'alter table items add twice int generated always as (2 * n) virtual'
        : 'create publication partial for table items (id, n)',
    )
    await expect(fixture.pool.query('update items set n = 1')).rejects.toMatchObject({ code: '42P10' })
    expect(await runDoctor(fixture)).toMatch(/problem: updates fail.*items/)

    cache.skipToRepair()
    await waitUntil('the update works', () => fixture.pool.query('update items set n = 1').catch(() => false))
    await waitForItem(1, 1)

    // A restarted follower accepts the table too.
    await follower.close()
    await startFollower()
    await fixture.pool.query('update items set n = 2')
    await waitForItem(1, 2)
  })
})

describe('the `columns` option', () => {
  it('only the chosen columns are recorded, and changes still arrive after one of them is dropped', async () => {
    const fixture = await createFixture()
    await fixture.pool.query('alter table items add body text, add org int default 7')
    await fixture.pool.query('update items set body = $1 where id = 1', [randomBytes(25_000).toString('hex')])
    const { handledRows, waitForItem } = await followItems(fixture, { columns: { items: ['id', 'org'] } })

    // Neither the old nor the new row has the large `body`.
    await fixture.pool.query('update items set n = 1 where id = 1')
    await waitForItem(1, 1)
    expect(handledRows).toEqual([
      { id: 1, org: 7 },
      { id: 1, org: 7 },
    ])

    await fixture.pool.query(
      'update items set n = 2 where id = 2; alter table items drop org; update items set n = 2 where id = 1',
    )
    await waitForItem(1, 2)
  })

  it.each([
    ['a chosen column is renamed', 1, 'alter table items rename c0 to renamed'],
    ['over 50 columns are chosen', 50, 'select'],
  ])('other columns are not recorded if %s', async (_, count, migration) => {
    const fixture = await createFixture()
    const extraColumns = Array.from({ length: count }, (_, i) => `c${i}`)
    await fixture.pool.query(`alter table items add body json, ${extraColumns.map((name) => `add ${name} int`)}`)
    const log = await openLog(fixture, { columns: { items: ['id', ...extraColumns] } })
    await fixture.pool.query(migration)
    await fixture.pool.query('delete from holdfast_changes')

    // Postgres stores \u0000 in a json column, but fails if it has to parse it.
    await fixture.pool.query('insert into items (id, body) values (7000, $1)', [JSON.stringify('secret \0')])
    await fixture.pool.query('update items set id = 8000 where id = 7000; delete from items where id = 8000')

    const { rows } = await fixture.pool.query('select record from holdfast_changes order by id')
    const changedRows = rows.flatMap(({ record }) => JSON.parse(record).slice(1))
    expect(changedRows.map(({ id }) => id)).toEqual([7000, 7000, 8000, 8000])
    expect(JSON.stringify(rows)).not.toContain('secret')
    expect((await log.inspect()).isBlind).toBe(false)
  })

  it('if two releases want different columns, a repair settles on a trigger that records both lists', async () => {
    const fixture = await createFixture()
    await fixture.pool.query(`alter table items add secret text, add "a ""b""" int default 7`)
    const oldRelease = await openLog(fixture, { columns: { items: ['n'] } })
    const newRelease = await openLog(fixture, { columns: { items: ['id', 'a "b"'] } })
    expect((await oldRelease.inspect()).isBlind).toBe(true)

    // The first repair extends the trigger, and later ones must leave it alone.
    await oldRelease.maintain()
    const afterFirstRepair = await oldRelease.inspect()
    await newRelease.maintain()
    await oldRelease.maintain()

    expect(await newRelease.inspect()).toEqual(afterFirstRepair)
    expect(afterFirstRepair.isBlind).toBe(false)

    await fixture.pool.query("insert into items (id, n, secret) values (9000, 1, 'hash')")
    const { rows } = await fixture.pool.query('select record from holdfast_changes order by id desc limit 1')
    expect(JSON.parse(rows[0].record)).toEqual(['public.items', { id: 9000, n: 1, 'a "b"': 7 }])
  })

  it('`columns` is rejected for an unknown table or column, as an array, and with replication', async () => {
    const fixture = await createFixture()

    await expect(openLog(fixture, { columns: { itmes: ['id'] } })).rejects.toThrow('no handler')
    await expect(openLog(fixture, { columns: { items: ['di'] } })).rejects.toThrow('id, n')
    expect(() => openLog(fixture, { columns: ['id'] as never })).toThrow('for each table')
    expect(() => openLog(fixture, { columns: { items: ['id'] }, from: 'replication' })).toThrow('triggers')
  })
})

const childTableWarnings = (warnings: string[]) => warnings.filter((line) => line.includes('CHILD_TABLES'))

it('neither a partition nor a child table that has a copy of the trigger causes a warning', async () => {
  const fixture = await createFixture()
  const warnings = captureWarnings(hasNoEvent)
  const startFollower = () =>
    openCacheWithRepairControl().follow(postgresChanges(fixture.pool), { split: () => {}, copied: () => {} })

  await fixture.pool.query(`create table split (id int) partition by list (id); create table copied (id int);
    create table split_1 partition of split for values in (1)`)
  await (await startFollower()).close()

  await fixture.pool.query(`create table chunk () inherits (copied); create trigger holdfast_changes
    after insert or update or delete on chunk for each row execute function holdfast_changes_record('public.copied')`)
  await startFollower()

  expect(childTableWarnings(warnings)).toEqual([])
})

describe.each(['triggers', 'replication'] as const)('table inheritance, followed with %s', (from) => {
  it('a warning names the unfollowed child tables, and the parent is still followed', async () => {
    const fixture = await createFixture()
    const warnings = captureWarnings(hasNoEvent)
    // Repeats of a warning are counted instead of printed, so each test has its own table.
    const parent = `parent_${from}`
    await fixture.pool.query(`create table ${parent} (id int); create table old () inherits (${parent})`)
    const cache = openCacheWithRepairControl()
    const changedIds: unknown[] = []

    await cache.follow(postgresChanges(fixture.pool, { from }), { [parent]: (row) => changedIds.push(row.id) })
    expect(childTableWarnings(warnings)).toEqual([expect.stringMatching(`child tables of public.${parent} .*: old\\.`)])

    await fixture.pool.query(`insert into ${parent} values (1)`)
    await waitUntil('the row', () => changedIds.includes(1))
  })

  it('the next repair warns about a child table that was added later', async () => {
    const fixture = await createFixture()
    const warnings = captureWarnings(hasNoEvent)
    const parent = `later_${from}`
    await fixture.pool.query(`create table ${parent} (id int); create table old () inherits (${parent})`)
    const cache = openCacheWithRepairControl()
    await cache.follow(postgresChanges(fixture.pool, { from }), { [parent]: () => {}, old: () => {} })
    expect(childTableWarnings(warnings)).toEqual([])

    await fixture.pool.query('create table older () inherits (old)')
    cache.skipToRepair()

    await waitUntil('a warning', () => childTableWarnings(warnings).some((line) => /later_.*: older\./.test(line)))
  })

  it('child tables that are followed too cause no warning, and their changes reach the handler', async () => {
    const fixture = await createFixture()
    const warnings = captureWarnings(hasNoEvent)
    const changedIds: unknown[] = []
    await fixture.pool.query('create table old () inherits (items); insert into old values (100)')
    const handler = (row: ChangedRow) => changedIds.push(row.id)
    await openCacheWithRepairControl().follow(postgresChanges(fixture.pool, { from }), { items: handler, old: handler })

    await fixture.pool.query('update items set n = 1 where id = 100')

    await waitUntil('the row', () => changedIds.includes(100))
    expect(childTableWarnings(warnings)).toEqual([])
  })
})
