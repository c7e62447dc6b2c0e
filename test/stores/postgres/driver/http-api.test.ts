// A database like those of Supabase, which offers the tables in `public` over HTTP: the roles anon and authenticated
// get all privileges on each new table.
import { beforeAll, expect, it } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import { createLenientClock } from '../../shared/sql/timing.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
  waitForIdlePool,
} from '../harness.js'

const bench = PostgresFixture.forSuite()
const as = (role: string) => bench.createPool({ options: `-c role=${role}` })

beforeAll(async () => {
  // What was made before: tables of an earlier version, open as they were.
  const { server } = bench
  await postgresStore(bench.createPool(), { table: 'old' }).install()
  await postgresRecords(bench.createPool(), { table: 'old_record' }).install()
  await postgresFence({ table: 'old_fence' }).install(bench.createPool())
  await server.sql(`create role anon; create role authenticated; create role service_role bypassrls; create role colleague;
    grant all on all tables in schema public to anon, authenticated, colleague;
    alter default privileges in schema public grant all on tables to anon, authenticated, service_role, colleague;
    alter default privileges in schema public grant all on functions to anon, authenticated, service_role, colleague`)
})

/** What one of the roles of the API can read and do with the tables. */
async function seenBy(role: string, table: string) {
  const pool = as(role)
  const rows = await pool.query(`select claim from ${table}`).then(
    (answer) => answer.rows.length,
    (error) => error.code,
  )
  const granted = await pool
    .query(`select * from ${table}_v2_acquire('{"k":["theirs"],"c":["x"],"h":["x"],"t":[1000],"p":[0]}', '50')`)
    .then(
      () => 'granted',
      (error) => error.code,
    )
  return { rows, granted }
}

it.each(['anon', 'authenticated'])('the role %s can neither read claims nor acquire a lease', async (role) => {
  const table = uniqueName('leases')
  const store = bench.createStore({ table })
  await acquireOrThrow(store, 'held', 'secret')
  expect(await seenBy(role, table)).toEqual({ rows: '42501', granted: '42501' })
  const [records, fence] = [uniqueName('records'), uniqueName('fence')]
  await postgresRecords(bench.createPool(), { table: records }).install()
  await postgresFence({ table: fence }).install(bench.createPool())
  for (const other of [`${table}_waiter`, `${table}_holder`, `${table}_ended`, records, fence]) {
    expect(await captureError(as(role).query(`select from ${other}`))).toMatchObject({ code: '42501' })
  }
})

it('the tables stay closed when such a role is granted all privileges later', async () => {
  const table = uniqueName('leases')
  const pool = bench.createPool()
  await acquireOrThrow(bench.createStore({ table }, pool), 'held', 'secret')
  await waitForIdlePool(pool)
  await bench.server.sql('grant all on all tables in schema public to anon')
  expect(await seenBy('anon', table)).toEqual({ rows: 0, granted: '42501' })
})

it('tables from before such a role existed are closed when a process first uses them', async () => {
  expect((await as('anon').query('select * from old, old_record, old_fence')).rows).toEqual([])
  // The store gives up if a table is in use. With one connection, its pruning and the next queries wait their turn.
  const [pool, clock] = [bench.createPool({ max: 1 }), createLenientClock()]
  await acquireOrThrow(bench.createStore({ table: 'old', clock }, pool), 'held', 'secret')
  await once(postgresRecords(pool, { table: 'old_record', clock }), { key: 'a', fingerprint: 'a' }, async () => 'paid')
  await postgresFence({ table: 'old_fence' }).install(pool)
  await waitForIdlePool(pool)
  const anon = as('anon')
  for (const table of ['old', 'old_waiter', 'old_holder', 'old_ended', 'old_meta', 'old_record', 'old_fence']) {
    expect(await captureError(anon.query(`select from ${table}`)), table).toMatchObject({ code: '42501' })
  }
})

it('other roles that share the tables can go on using them', async () => {
  const table = uniqueName('shared')
  await acquireOrThrow(bench.createStore({ table }), 'held', 'a')
  const pool = as('colleague')
  const store = bench.createStore({ table }, pool)
  expect(await store.acquire(makeAcquireRequest('held', 'b', { queue: { pollMs: HOUR_MS } }))).toMatchObject({
    is: 'held',
  })
  expect(await store.renew([{ key: 'held', claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
  expect(await store.release(makeGrant('held', 'a'))).toEqual({ is: 'released' })
  const grant = makeGrant('held', 'b', await acquireOrThrow(store, 'held', 'b'))
  await store.withdraw('held', 'b')
  expect(await store.inspect('held')).toMatchObject({ state: 'free' })
  expect(
    await once(postgresRecords(pool, { table: 'old_record' }), { key: 'b', fingerprint: 'b' }, async () => 'paid'),
  ).toBe('paid')
  const tx = await pool.connect()
  await tx.query('begin')
  await postgresFence({ table: 'old_fence' }).admit(tx, grant)
  await tx.query('commit')
  tx.release()
})

it('an application that inherits a later grant from such a role keeps it when the owner installs or starts', async () => {
  const [table, records, fence] = [uniqueName('leases'), uniqueName('records'), uniqueName('fence')]
  const [owner, clock] = [bench.createPool({ max: 1 }), createLenientClock()]
  async function install() {
    await bench.createStore({ table }, owner).install()
    await postgresRecords(owner, { table: records }).install()
    await postgresFence({ table: fence }).install(owner)
  }
  await install()
  await bench.server.sql(
    'create role heir in role authenticated; grant all on all tables in schema public to authenticated',
  )
  await install()
  await acquireOrThrow(bench.createStore({ table, clock }, owner), 'first use', 'secret')
  await waitForIdlePool(owner)

  const heir = as('heir')
  await acquireOrThrow(bench.createStore({ table, migrate: false }, heir), 'held', 'a')
  const paying = { key: 'a', fingerprint: 'a' }
  expect(await once(postgresRecords(heir, { table: records }), paying, async () => 'paid')).toBe('paid')
  await heir.query(`select from ${fence}`)
  expect(await seenBy('authenticated', table)).toEqual({ rows: 0, granted: '42501' })
})
