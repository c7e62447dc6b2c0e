// A migration tool drops or empties Holdfast's tables. The next call repairs them, and reports the loss of data.
import { readFileSync } from 'node:fs'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeSourceBackend } from '../../../src/cache/follow/types.js'
import type { JournalBackend } from '../../../src/cache/write/journal.js'
import { openPostgres } from '../../../src/cli/stores/postgres/client.js'
import { diagnosePostgres } from '../../../src/cli/stores/postgres/doctor.js'
import { parsePostgresUrl } from '../../../src/cli/stores/postgres/url.js'
import { systemClock } from '../../../src/core/clock.js'
import { once, onceInTransaction } from '../../../src/idempotency/index.js'
import {
  type PostgresClient,
  postgresChanges,
  postgresFence,
  postgresJournal,
  postgresRecords,
  postgresStore,
} from '../../../src/stores/postgres/index.js'
import { RESTORE_POLL_MS } from '../../../src/stores/shared/sql/restore.js'
import { waitUntil } from '../../servers/waiting.js'
import { clientKinds } from './clients.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
  waitForIdlePool,
} from './harness.js'

const bench = PostgresFixture.forSuite()
const sql = (text: string) => bench.server.sql(text)

/** Each test has its own schema. */
let schema = ''
let repairs: string[] = []
let passedMs = 0

beforeEach(() => {
  schema = uniqueName('heal')
  repairs = []
  // Repeats of a warning are only counted for a minute, so each test starts later than that.
  passedMs += 120_000
  const monoMs = systemClock.monoMs.bind(systemClock)
  vi.spyOn(systemClock, 'monoMs').mockImplementation(() => monoMs() + passedMs)
  // No restore is running, so the tests skip most of the wait for one.
  const setTimer = systemClock.setTimer.bind(systemClock)
  vi.spyOn(systemClock, 'setTimer').mockImplementation((ms, fire) => setTimer(ms === RESTORE_POLL_MS ? 1 : ms, fire))
  vi.spyOn(process, 'emitWarning').mockImplementation((message, options) => {
    if (Object(options).code === 'HOLDFAST_TABLES_REPAIRED') repairs.push(String(message))
  })
  onTestFinished(() => void vi.restoreAllMocks())
})

const tableNames = async () =>
  (await sql(`select tablename from pg_tables where schemaname = '${schema}' order by 1`)).map((row) => row.tablename)

const qualified = (tables: readonly unknown[]) => tables.map((table) => `${schema}.${table}`).join()
const drop = (...tables: unknown[]) => sql(`drop table ${qualified(tables)} cascade`)
const expectRepairOf = (table: string) => expect(repairs).toEqual([expect.stringContaining(`"${table}"`)])

/** Each feature returns a function that uses it once, as one process does. */
const FEATURES: Record<string, (client: PostgresClient) => () => Promise<unknown>> = {
  leases(client) {
    const store = postgresStore(client, { schema })
    return async () => {
      await acquireOrThrow(store, uniqueName(), 'a')
      await store.prune() // also lets background work end
    }
  },
  records(client) {
    const records = postgresRecords(client, { schema })
    return () => once(records, { key: uniqueName(), fingerprint: 'f' }, () => 1)
  },
  fence(client) {
    const fence = postgresFence({ schema })
    return () => fence.transaction(client, makeGrant('k', 'a'))
  },
  journal(client) {
    const journal = postgresJournal(client, { schema, save: async () => {} }) as JournalBackend<string, string>
    return () =>
      journal.append({ namespace: 'n', prefix: '', meets: [] }, [{ name: 'k', text: '["k","v"]', needs: [] }])
  },
  changes(client) {
    let opening: ReturnType<ChangeSourceBackend['open']> | undefined
    return async () => {
      await sql(`create table if not exists items_${schema} (id int)`)
      opening ??= (postgresChanges(client, { schema }) as ChangeSourceBackend).open([`items_${schema}`])
      const log = await opening
      const position = await log.end()
      await sql(`insert into items_${schema} values (7)`)
      expect(await log.read(position)).toMatchObject({ changes: [{ row: { id: 7 } }] })
    }
  },
}

const LEASE_TABLES = ['', '_waiter', '_holder', '_ended', '_meta'].map((suffix) => `holdfast_lease${suffix}`)

const DAMAGES: [feature: string, action: 'drop' | 'empty', ...tables: string[]][] = [
  ['leases', 'drop', ...LEASE_TABLES],
  ...LEASE_TABLES.map((table) => ['leases', 'drop', table] as [string, 'drop', string]),
  ['leases', 'empty', ...LEASE_TABLES.toReversed()],
  ['records', 'drop', 'holdfast_record'],
  ['fence', 'drop', 'holdfast_fence'],
  ['journal', 'drop', 'holdfast_journal'],
  ['changes', 'drop', 'holdfast_changes', 'holdfast_changes_log'],
  ['changes', 'drop', 'holdfast_changes'],
  ['changes', 'drop', 'holdfast_changes_log'],
  ['changes', 'empty', 'holdfast_changes_log', 'holdfast_changes'],
]

describe.each(clientKinds)('$name', ({ open }) => {
  function start(feature: string) {
    const { client, close } = open(bench.server.url, 1)
    onTestFinished(async () => void (await close()))
    return FEATURES[feature]?.(client) as () => Promise<unknown>
  }

  describe.each(['the same', 'a new'])('%s process', (which) => {
    it.each(DAMAGES)('repairs and reports %s after: %s %s', async (feature, action, ...tables) => {
      const use = start(feature)
      await use()
      await use()
      expect(repairs).toEqual([])
      const before = await tableNames()
      await (action === 'drop' ? drop(...tables) : sql(`truncate ${qualified(tables)}`))
      await (which === 'a new' ? start(feature) : use)()
      expect(await tableNames()).toEqual(before)
      expectRepairOf(tables[0] as string)
    })
  })
})

it('after the whole schema is dropped, a holder loses its lease at the renewal, and the next token is bigger', async () => {
  const pool = bench.createPool({ max: 1 })
  const store = bench.createStore({ schema }, pool)
  const token = await acquireOrThrow(store, 'k', 'a')
  await waitForIdlePool(pool) // a pruning pass could deadlock with the drop
  await sql(`drop schema ${schema} cascade`)
  expect(await store.renew([{ key: 'k', claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'lost' }])
  expectRepairOf('holdfast_lease')
  expect(await acquireOrThrow(store, 'k', 'b')).toBeGreaterThan(token)
})

it('a process that uses only known keys repairs an empty meta table too', async () => {
  const first = bench.createStore({ schema })
  await acquireOrThrow(first, 'k', 'a')
  await first.close()
  await sql(`delete from ${schema}.holdfast_lease_meta`)
  await acquireOrThrow(bench.createStore({ schema }), 'k', 'a')
  await waitUntil('the repair', () => repairs.length > 0)
  expectRepairOf('holdfast_lease_meta')
})

it('processes that install at the same time report nothing', async () => {
  const uses = Object.entries(FEATURES).filter(([name]) => name !== 'changes')
  for (const [, use] of uses) await Promise.all(Array.from({ length: 5 }, () => use(bench.createPool({ max: 1 }))()))
  expect(repairs).toEqual([])
})

it('a first installation reports nothing if the store has already tested its wake-ups', async () => {
  // With one connection, the probe of the subscription ends before any statement misses the tables.
  const store = bench.createStore({ schema }, bench.createPool({ max: 1 }))
  store.watch?.('k', { claim: 'a', signal: new AbortController().signal })
  await waitUntil('the tables', async () => (await tableNames()).length > 0)
  await acquireOrThrow(store, 'k', 'a')
  expect(repairs).toEqual([])
})

it('tables of version 1 are upgraded without a report, and work with a limit after their meta table is dropped', async () => {
  const golden = readFileSync(new URL('golden/version-1.sql', import.meta.url), 'utf8')
  for (const damage of ['select', 'drop table holdfast_lease_meta']) {
    const database = uniqueName('version_1')
    await sql(`create database ${database}`)
    const pool = bench.createPool({ max: 1 }, bench.server.url.replace(/postgres$/, database))
    await pool.query(`${golden}; ${damage}`)
    const store = bench.createStore({}, pool)
    await acquireOrThrow(store, 'k', 'a', { limit: 2 })
    await acquireOrThrow(store, 'k', 'b', { limit: 2 })
    expect(await store.acquire(makeAcquireRequest('k', 'c', { limit: 2, queue: { pollMs: 100 } }))).toMatchObject({
      is: 'held',
    })
    expect(repairs).toHaveLength(damage === 'select' ? 0 : 1)
  }
  expect(repairs[0]).not.toContain('holdfast_lease_holder')
})

it.each([
  ['records', 'holdfast_record'],
  ['fence', 'holdfast_fence'],
  ['journal', 'holdfast_journal'],
])(
  'a table of %s from an earlier release is marked at its first use, so a later drop is reported',
  async (name, table) => {
    const use = () => FEATURES[name]?.(bench.createPool({ max: 1 }))()
    const markers = () =>
      sql(
        `select oid::regproc::text as name from pg_proc where pronamespace = '${schema}'::regnamespace and proname ~ 'installed'`,
      )
    const pool = bench.createPool({ max: 1 })
    await FEATURES[name]?.(pool)()
    await pool.query('select') // runs after the background work
    await sql(`drop function ${(await markers())[0]?.name}`)
    await use()
    await waitUntil('the marker', async () => (await markers()).length > 0)
    await drop(table)
    await use()
    expectRepairOf(table)
  },
)

it('with migrate: false, the error is permanent and names the command', async () => {
  const pool = bench.createPool()
  const store = bench.createStore({ schema, migrate: false }, pool)
  const records = postgresRecords(pool, { schema, migrate: false })
  const expectError = async (call: Promise<unknown>, flags: string) =>
    expect(await captureError(call)).toMatchObject({
      permanent: true,
      outcome: 'none',
      message: expect.stringContaining(`holdfast schema postgres ${flags}--schema ${schema}`),
    })
  await store.install()
  await records.install()
  await sql(`truncate ${schema}.holdfast_lease_meta`)
  await expectError(store.acquire(makeAcquireRequest('k', 'a')), '')
  await drop(...(await tableNames()))
  await expectError(store.acquire(makeAcquireRequest('k', 'a')), '')
  await expectError(store.inspect('k'), '')
  await expectError(records.inspect('k'), '--records ')
  const tx = await bench.connect()
  await tx.query('begin')
  await expectError(
    onceInTransaction(tx, records, { key: 'k', fingerprint: 'f' }, () => 1),
    '--records ',
  )
  await tx.query('rollback')
  expect(await tableNames()).toEqual([])
})

it('onceInTransaction repairs its table without a second connection', async () => {
  const pool = bench.createPool({ max: 1 })
  await postgresRecords(pool, { schema }).install()
  await drop('holdfast_record')
  const tx = await pool.connect()
  await tx.query('begin')
  const records = postgresRecords(pool, { schema })
  expect(await onceInTransaction(tx, records, { key: 'k', fingerprint: 'f' }, () => 1)).toBe(1)
  await tx.query('commit')
  tx.release()
  expectRepairOf('holdfast_record')
})

it("a fence's table is never created in the application's transaction", async () => {
  const pool = bench.createPool()
  const fence = postgresFence({ schema })
  await fence.install(pool)
  await drop('holdfast_fence')
  const tx = await bench.connect()
  await tx.query('begin')
  expect(await captureError(fence.admit(tx, makeGrant('k', 'a')))).toMatchObject({
    permanent: true,
    message: expect.stringMatching(/fence.install.*holdfast schema postgres --fence/),
  })
  await tx.query('rollback')
  const failure = new Error('the work fails')
  expect(await captureError(fence.transaction(pool, makeGrant('k', 'a'), () => Promise.reject(failure)))).toBe(failure)
  expect(await tableNames()).toEqual(['holdfast_fence'])
})

it('fence.install reports a repair', async () => {
  await postgresFence({ schema }).install(bench.createPool())
  await postgresFence({ schema, table: 'second' }).install(bench.createPool())
  await drop('holdfast_fence')
  await postgresFence({ schema }).install(bench.createPool())
  expectRepairOf('holdfast_fence')
})

it('when the inbox of a change log is dropped, the position of a follower is gone, so it clears its cache', async () => {
  await sql(`create table items_${schema} (id int)`)
  const log = await (postgresChanges(bench.createPool(), { schema }) as ChangeSourceBackend).open([`items_${schema}`])
  const position = await log.end()
  await sql(`insert into items_${schema} values (7)`)
  await drop('holdfast_changes')
  expect(await log.read(position)).toBeUndefined()
})

it('doctor names dropped and emptied tables, and does not repair them', async () => {
  const pool = await openPostgres(parsePostgresUrl(bench.server.url).target)
  onTestFinished(pool.end)
  const tables = async () =>
    (await diagnosePostgres(pool, bench.createStore({ schema }, pool.client), { schema })).find(
      ({ what }) => what === 'tables',
    )
  expect(await tables()).toMatchObject({ level: 'ok', read: 'not created yet' })
  for (const use of Object.values(FEATURES)) await use(bench.createPool({ max: 1 }))()
  expect(await tables()).toMatchObject({ level: 'ok', read: 'none missing' })
  const dropped = ['holdfast_lease_waiter', 'holdfast_record', 'holdfast_fence', 'holdfast_journal', 'holdfast_changes']
  await drop(...dropped)
  await sql(`truncate ${schema}.holdfast_lease_meta`)
  await tables()
  const found = await tables()
  expect(found).toMatchObject({ level: 'problem', advice: expect.stringContaining('holdfast schema') })
  for (const table of [...dropped, 'holdfast_lease_meta']) expect(found?.read).toContain(`"${table}"`)
})
