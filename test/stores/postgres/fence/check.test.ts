// What only the check on Postgres has: the guard for postgres.js 3, snapshots, and waits for leases and records.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { EventEmitter, once } from 'node:events'
import type { Duplex } from 'node:stream'
import { drizzle } from 'drizzle-orm/postgres-js'
import type pg from 'pg'
import postgres from 'postgres'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { type FenceEvent, postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, captureError, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
const fence = postgresFence()

beforeAll(async () => {
  await bench.server.sql('create table register (name text)')
  await fence.install(bench.createPool())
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
  const [key, { sql, reconnect }] = [uniqueName(), openPostgresJs()]
  let working: Promise<unknown> | undefined
  const frozen = sql.begin(async (tx) => {
    await fence.admit(tx, makeGrant(key, 'a'))
    working = work(tx, key, reconnect)
    await working
  })
  await expect(frozen).rejects.toThrow()
  await expect(working).rejects.toThrow()
  expect(await has(key)).toBe(false)
})

it.each(['whileHeld', 'onceInTransaction'])('%s guards postgres.js 3 too, and sets no mark', async (call) => {
  const [key, { sql, reconnect }] = [uniqueName(), openPostgresJs()]
  const grant = makeGrant(key, 'a', await acquireOrThrow(bench.createStore(), key, 'a'))
  const records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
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
  const [kept, undone, { sql }] = [uniqueName(), uniqueName(), openPostgresJs()]
  const { ended } = await sql.begin(async (tx) => {
    await Promise.all([fence.admit(tx, makeGrant(kept, 'a')), fence.admit(tx, makeGrant(undone, 'a'))])
    await tx.savepoint((inner) => fence.admit(inner, makeGrant(kept, 'a')).then(() => insert(inner, kept)))
    await expect(tx.savepoint((inner) => [insert(inner, undone), inner`select 1 / 0`])).rejects.toThrow('by zero')
    expect(await marks()).toBe(4)
    return { ended: tx }
  })
  await expect(insert(ended, undone)).rejects.toThrow('the fenced transaction has ended')
  expect([await has(kept), await has(undone)]).toEqual([true, false])
})

it('a transaction of postgres.js 3 that cannot be guarded gets no mark, and one warning names the upgrade', async () => {
  const [printed, { sql }] = [captureWarnings(), openPostgresJs()]
  const admit = (tx: Parameters<typeof fence.admit>[0]) => fence.admit(tx, makeGrant(uniqueName(), 'a')).then(marks)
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
  const [key, old, next] = [uniqueName(), await bench.connect(), await bench.connect()]
  await fence.transaction(bench.createPool(), makeGrant(key, 'a', 1))
  await Promise.all([old.query('begin'), next.query('begin isolation level repeatable read')])
  if (hasOnlyRowLock) await old.query('select from holdfast_fence where resource = $1 for share', [key])
  else await postgresFence({ concurrent: true }).admit(old, makeGrant(key, 'a', 1))
  const admitting = postgresFence({ concurrent })
    .admit(next, makeGrant(key, 'a', token))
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
  const tx = await bench.connect()
  await tx.query('begin')
  await fence.admit(
    tx,
    Array.from({ length: 100 }, () => makeGrant(uniqueName(), 'a')),
  )
  expect(await marks()).toBe(2 * 64)
  await tx.query('rollback')
})

it('long waits of whileHeld and onceInTransaction are reported', async () => {
  const keys = new Set<string>()
  const listener = (event: unknown) => keys.add((event as FenceEvent).key)
  subscribe('holdfast:fence-blocked', listener)
  onTestFinished(() => void unsubscribe('holdfast:fence-blocked', listener))
  const records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
  const grant = makeGrant('a lease', 'a', await acquireOrThrow(bench.createStore(), 'a lease', 'a'))
  const [blocker, first, second] = [await bench.connect(), await bench.connect(), await bench.connect()]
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

it.concurrent('a holder that froze between the messages of one statement is ended too', async () => {
  const [key, old, events] = [uniqueName(), await bench.connect(), [] as FenceEvent[]]
  await old.query('begin')
  await fence.admit(old, makeGrant(key, 'a', 1))
  // postgres.js waits in this state for the types of a statement's parameters. The server shows it as active.
  void old.query({
    submit: (connection) => connection.parse({ name: '', text: 'select 1', types: [] }, true),
    handleError() {},
  } as pg.Submittable)
  const options = { onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 500 }
  await postgresFence(options).transaction(bench.createPool(), makeGrant(key, 'b', 2))
  expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended' }))
})

/** Its result is more than the buffers of both sockets hold. */
const LARGE = "select repeat('x', 1000000) from generate_series(1, 30)"

/** Starts a fenced transaction with token 1 that stops reading the result of `sql`. `resume` returns its outcome. */
async function pausedReader(key: string, sql: string): Promise<{ resume(): Promise<string> }> {
  const paused = deferred<{ pid: number; stream: Duplex }>()
  const reading = fence.transaction(bench.createPool(), makeGrant(key, 'a', 1), async (tx) => {
    const { pid } = (await tx.query('select pg_backend_pid() as pid')).rows[0]
    paused.resolve({ pid, stream: Object(tx).connection.stream.pause() })
    await tx.query(sql)
  })
  const outcome = reading.then(
    () => 'committed',
    () => 'failed',
  )
  const { pid, stream } = await paused.promise
  const sending = "select from pg_stat_activity where pid = $1 and wait_event = 'ClientWrite'"
  await waitUntil('full buffers', async () => (await bench.server.sql(sending, [pid])).length > 0)
  return {
    resume() {
      stream.resume()
      return outcome
    },
  }
}

it.concurrent('a holder that froze while it received a large result is ended', async () => {
  const [key, events] = [uniqueName(), [] as FenceEvent[]]
  const reader = await pausedReader(key, LARGE)
  const options = { onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 500 }
  await postgresFence(options).transaction(bench.createPool(), makeGrant(key, 'b', 2))
  expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended' }))
  expect(await reader.resume()).toBe('failed')
})

it.concurrent.each([
  ["the current holder's result", 1, LARGE],
  ["an earlier holder's COPY", 2, `/* export */ COPY (${LARGE}) TO\n STDOUT`],
  ['a COPY whose text pg_stat_activity truncates', 2, `\n COPY (${LARGE}${' '.repeat(1_024)}) TO STDOUT`],
])('a waiter does not end a paused reader of %s', async (_, token, sql) => {
  const [key, options] = [uniqueName(), { onEvent() {}, [IDLE_LIMIT_OPTION]: 1 }]
  const reader = await pausedReader(key, sql)
  const pool = bench.createPool({ options: '-c lock_timeout=2s' })
  const waited = await captureError(postgresFence(options).transaction(pool, makeGrant(key, 'a', token)))
  expect([waited, await reader.resume()]).toMatchObject([{ code: '55P03' }, 'committed'])
})

it.concurrent('fence.transaction sets no tcp_user_timeout, which would close a current holder that pauses its reading', async () => {
  const { rows } = await fence.transaction(bench.createPool(), makeGrant(uniqueName(), 'a'), (tx) =>
    tx.query('show tcp_user_timeout'),
  )
  expect(rows).toEqual([{ tcp_user_timeout: '0' }])
})

it.runIf(process.env.HOLDFAST_SOAK === '1').concurrent(
  'with the real idle limit, a frozen holder is ended after 30 s',
  async () => {
    const [key, old, events] = [uniqueName(), await bench.connect(), [] as FenceEvent[]]
    const sinceMs = performance.now()
    await old.query('begin')
    await fence.admit(old, makeGrant(key, 'a', 1))
    await postgresFence({ onEvent: (event) => events.push(event) }).transaction(
      bench.createPool(),
      makeGrant(key, 'b', 2),
    )
    expect(performance.now() - sinceMs).toBeGreaterThanOrEqual(30_000)
    expect(events).toContainEqual(expect.objectContaining({ type: 'transaction-ended' }))
    await expect(old.query('commit')).rejects.toThrow()
  },
)

it('onceInTransaction in repeated fenced transactions leaks no listeners on their connection', async () => {
  const [pool, grant] = [bench.createPool({ max: 1 }), makeGrant(uniqueName(), 'a')]
  const records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
  const countListeners = () =>
    fence.transaction(pool, grant, (tx) =>
      onceInTransaction(tx, records, { key: uniqueName(), fingerprint: 'f' }, () => tx.listenerCount('error')),
    )
  const first = await countListeners()
  expect(await countListeners()).toBe(first)
})

it.each(clientKinds)(
  'with $name, concurrent calls of onceInTransaction in one transaction each run once',
  async (kind) => {
    const { client } = bench.closeAfterSuite(kind.open(bench.server.url))
    const records = bench.closeAfterSuite(postgresRecords(client, { table: uniqueName('records') }))
    const ran: string[] = []
    const run = (tx: unknown, key: string) =>
      onceInTransaction(tx as never, records, { key, fingerprint: 'f' }, () => ran.push(key) && key)
    // The first transaction also creates the table.
    for (const keys of [
      ['a', 'b'],
      ['a', 'b', 'c', 'd'],
    ]) {
      const runAll = (tx: unknown) => Promise.all(keys.map((key) => run(tx, key)))
      expect(await fence.transaction(client, makeGrant(uniqueName(), 'a'), runAll)).toEqual(keys)
    }
    await expect(run(client, 'e')).rejects.toThrow('must be an open transaction')
    expect([ran.sort(), await records.inspect('e')]).toEqual([['a', 'b', 'c', 'd'], null])
  },
)
