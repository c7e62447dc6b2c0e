// What only the check on Postgres has: the guard for postgres.js 3, snapshots, and waits for leases and records.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { EventEmitter, once } from 'node:events'
import { drizzle } from 'drizzle-orm/postgres-js'
import type pg from 'pg'
import postgres from 'postgres'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { IDLE_LIMIT } from '../../../../src/fence/waits.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { type FenceEvent, postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { printedWarnings } from '../../../core/printed.js'
import { waitUntil } from '../../../servers/waiting.js'
import { Bench, fresh, granted, grantOf } from '../harness.js'

const bench = Bench.here()
const fence = postgresFence()

beforeAll(async () => {
  await bench.server.sql('create table register (name text)')
  await fence.install(bench.pool())
})

type Tx = postgres.TransactionSql
const insert = (tx: Tx, name: string) => tx`insert into register values (${name})`
const has = async (name: string) => (await bench.server.sql('select from register where name = $1', [name])).length > 0
const marks = async () =>
  (await bench.server.sql("select from pg_locks where locktype = 'advisory' and objsubid = 2")).length

/** A pool of one connection. `reconnect` closes that connection, and makes the pool open the next. */
function openPostgresJs() {
  const events = new EventEmitter()
  const sql = postgres(bench.server.url, { max: 1, onclose: () => events.emit('close') })
  onTestFinished(() => sql.end({ timeout: 1 }))
  const terminate = "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'postgres.js'"
  return {
    sql,
    reconnect: () => Promise.all([once(events, 'close'), bench.server.sql(terminate)]).then(() => sql`select 1`),
  }
}

it.each<[string, (tx: Tx, key: string, freeze: () => Promise<unknown>) => Promise<unknown>]>([
  ['in a savepoint', (tx, key, freeze) => tx.savepoint((inner) => freeze().then(() => insert(inner, key)))],
  ['before a savepoint', (tx, key, freeze) => freeze().then(() => tx.savepoint((inner) => insert(inner, key)))],
  ['after building a statement', (tx, key, freeze) => ((statement) => freeze().then(() => statement))(insert(tx, key))],
])('with postgres.js 3, an admitted holder that loses its connection %s cannot write', async (_, work) => {
  const [key, { sql, reconnect }] = [fresh(), openPostgresJs()]
  let working: Promise<unknown> | undefined
  const frozen = sql.begin(async (tx) => {
    await fence.admit(tx, grantOf(key, 'a'))
    working = work(tx, key, reconnect)
    await working
  })
  await expect(frozen).rejects.toThrow()
  await expect(working).rejects.toThrow()
  expect(await has(key)).toBe(false)
})

it.each(['whileHeld', 'onceInTransaction'])('%s guards postgres.js 3 too, and sets no mark', async (call) => {
  const [key, { sql, reconnect }] = [fresh(), openPostgresJs()]
  const grant = grantOf(key, 'a', await granted(bench.store(), key, 'a'))
  const records = bench.closing(postgresRecords(bench.pool()))
  let writing: Promise<unknown> | undefined
  const frozen = drizzle(sql).transaction(async (tx) => {
    await (call === 'whileHeld'
      ? fence.whileHeld(tx, grant)
      : onceInTransaction(tx, records, { key, fingerprint: 'f' }, () => 1))
    expect(await marks()).toBe(0)
    writing = reconnect().then(() => tx.execute(`insert into register values ('${key}')`))
    await writing
  })
  await expect(frozen).rejects.toThrow('CONNECTION_CLOSED')
  await expect(writing).rejects.toThrow()
  expect(await has(key)).toBe(false)
})

it('with postgres.js 3, savepoints work after admit, and a statement is rejected after the commit', async () => {
  const [kept, undone, { sql }] = [fresh(), fresh(), openPostgresJs()]
  const { ended } = await sql.begin(async (tx) => {
    await Promise.all([fence.admit(tx, grantOf(kept, 'a')), fence.admit(tx, grantOf(undone, 'a'))])
    await tx.savepoint((inner) => fence.admit(inner, grantOf(kept, 'a')).then(() => insert(inner, kept)))
    await expect(tx.savepoint((inner) => [insert(inner, undone), inner`select 1 / 0`])).rejects.toThrow('by zero')
    expect(await marks()).toBe(4)
    return { ended: tx }
  })
  await expect(insert(ended, undone)).rejects.toThrow('the fenced transaction has ended')
  expect([await has(kept), await has(undone)]).toEqual([true, false])
})

it('a transaction of postgres.js 3 that cannot be guarded gets no mark, and one warning names the upgrade', async () => {
  const [printed, { sql }] = [printedWarnings(), openPostgresJs()]
  const admit = (tx: Parameters<typeof fence.admit>[0]) => fence.admit(tx, grantOf(fresh(), 'a')).then(marks)
  expect(await sql.begin((tx) => tx.savepoint(admit))).toBe(0)
  expect(await sql.begin((tx) => admit({ unsafe: (text, values) => tx.unsafe(text, values) }))).toBe(0)
  const reserved = await sql.reserve()
  await reserved`begin`
  expect(await admit(reserved)).toBe(0)
  await reserved`commit`
  reserved.release()
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_UNGUARDED_TRANSACTION: .*the latest postgres.js 4.*Bun/)])
})

it.each([
  { concurrent: true, token: 2, hasOnlyRowLock: false, outcome: '40001' },
  { concurrent: false, token: 2, hasOnlyRowLock: false, outcome: '40001' },
  { concurrent: false, token: 2, hasOnlyRowLock: true, outcome: '40001' }, // behind Holdfast 0.3.0
  { concurrent: false, token: 1, hasOnlyRowLock: false, outcome: 'admitted' },
])('after a wait at REPEATABLE READ, only a new holder gets a serialization failure: %j', async (example) => {
  const { concurrent, token, hasOnlyRowLock, outcome } = example
  const [key, old, next] = [fresh(), await bench.session(), await bench.session()]
  await fence.transaction(bench.pool(), grantOf(key, 'a', 1))
  await Promise.all([old.query('begin'), next.query('begin isolation level repeatable read')])
  if (hasOnlyRowLock) await old.query('select from holdfast_fence where resource = $1 for share', [key])
  else await postgresFence({ concurrent: true }).admit(old, grantOf(key, 'a', 1))
  const admitting = postgresFence({ concurrent })
    .admit(next, grantOf(key, 'a', token))
    .then(
      () => 'admitted',
      (error: pg.DatabaseError) => error.code,
    )
  await waitUntil('a wait', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
  await old.query('commit')
  expect(await admitting).toBe(outcome)
  await next.query('rollback')
})

it('only 64 resources of a transaction get advisory locks, so that it cannot fill the lock table', async () => {
  const tx = await bench.session()
  await tx.query('begin')
  await fence.admit(
    tx,
    Array.from({ length: 100 }, () => grantOf(fresh(), 'a')),
  )
  expect(await marks()).toBe(2 * 64)
  await tx.query('rollback')
})

it('long waits of whileHeld and onceInTransaction are reported', async () => {
  const keys = new Set<string>()
  const listener = (event: unknown) => keys.add((event as FenceEvent).key)
  subscribe('holdfast:fence-blocked', listener)
  onTestFinished(() => void unsubscribe('holdfast:fence-blocked', listener))
  const records = bench.closing(postgresRecords(bench.pool()))
  const grant = grantOf('a lease', 'a', await granted(bench.store(), 'a lease', 'a'))
  const [blocker, first, second] = [await bench.session(), await bench.session(), await bench.session()]
  const record = (tx: typeof first) => onceInTransaction(tx, records, { key: 'a record', fingerprint: 'f' }, () => 1)
  await records.install()
  for (const tx of [blocker, first, second]) await tx.query('begin')
  await record(blocker)
  await blocker.query("select from holdfast_lease where key = 'a lease' for update")
  const waiting = Promise.all([record(first), fence.whileHeld(second, grant)])
  await waitUntil('both reports', () => keys.has('a lease') && keys.has('a record'))
  await blocker.query('rollback')
  await waiting
  for (const tx of [first, second]) await tx.query('rollback')
})

it('a holder that froze between the messages of one statement is ended too', async () => {
  const [key, old, events] = [fresh(), await bench.session(), [] as FenceEvent[]]
  await old.query('begin')
  await fence.admit(old, grantOf(key, 'a', 1))
  // postgres.js waits in this state for the types of a statement's parameters. The server shows it as active.
  void old.query({
    submit: (connection) => connection.parse({ name: '', text: 'select 1', types: [] }, true),
    handleError() {},
  } as pg.Submittable)
  const options = { onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT]: 500 }
  await postgresFence(options).transaction(bench.pool(), grantOf(key, 'b', 2))
  expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended' }))
})

it.runIf(process.env.HOLDFAST_SOAK === '1')(
  'with the real idle limit, a frozen holder is ended after 30 s',
  { timeout: 150_000 },
  async () => {
    const [key, old, events] = [fresh(), await bench.session(), [] as FenceEvent[]]
    const sinceMs = performance.now()
    await old.query('begin')
    await fence.admit(old, grantOf(key, 'a', 1))
    await postgresFence({ onEvent: (event) => events.push(event) }).transaction(bench.pool(), grantOf(key, 'b', 2))
    expect(performance.now() - sinceMs).toBeGreaterThanOrEqual(30_000)
    expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended' }))
    await expect(old.query('commit')).rejects.toThrow()
  },
)

it('onceInTransaction in repeated fenced transactions leaks no listeners on their connection', async () => {
  const [pool, grant] = [bench.pool({ max: 1 }), grantOf(fresh(), 'a')]
  const records = bench.closing(postgresRecords(bench.pool()))
  const countListeners = () =>
    fence.transaction(pool, grant, (tx) =>
      onceInTransaction(tx, records, { key: fresh(), fingerprint: 'f' }, () => tx.listenerCount('error')),
    )
  const first = await countListeners()
  expect(await countListeners()).toBe(first)
})
