// `store.list()` on Postgres filters on the server, so that it neither transfers free keys nor reads the rows outside
// its prefix.
import { expect, it } from 'vitest'
import { acquireOrThrow, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()

it('a listing transfers no free keys', async () => {
  const store = fixture.createStore()
  const proxy = await fixture.startProxy()
  const freeKeys = Array.from({ length: 300 }, (_, i) => `order ${i}`)
  await Promise.all(['held', ...freeKeys].map((key) => acquireOrThrow(store, key, 'a')))
  await Promise.all(freeKeys.map((key) => store.release(makeGrant(key, 'a'))))
  const proxiedStore = fixture.createStore({}, fixture.createPool({}, fixture.urlThrough(proxy)))

  const listedKeys: string[] = []
  for await (const { key } of proxiedStore.list()) listedKeys.push(key)

  expect(listedKeys).toEqual(['held'])
  expect(proxy.counts.bytesToClient).toBeLessThan(3_000) // less than ten bytes for each free key
})

it('a listing omits a free key that only remembers a withdrawn claim', async () => {
  const store = fixture.createStore({ table: uniqueName('listed') })
  await store.install()
  for (const key of ['held', 'withdrawn']) await acquireOrThrow(store, key, 'a')
  await store.withdraw('withdrawn', 'a')

  const listedKeys: string[] = []
  for await (const { key } of store.list()) listedKeys.push(key)

  expect(listedKeys).toEqual(['held'])
})

// Under row security, the planner does not turn a LIKE pattern into the bounds of an index scan.
const prefixCases = ['job/', 'j%_\\', 'jöb😀'].flatMap((prefix) => [
  { prefix, hasRowSecurity: false },
  { prefix, hasRowSecurity: true },
])

it.each(prefixCases)('a listing reads only the keys with its prefix: %j', async ({ prefix, hasRowSecurity }) => {
  const table = uniqueName('listed')
  const pool = fixture.createPoolForTransaction()
  await fixture.createStore({ table }).install()
  // 6,000 keys sort before and after the prefix, and one held key has it.
  await pool.query(
    `insert into ${table} (key, token) select start || n, n from unnest('{a,jz,z}'::text[]) start, generate_series(1, 2000) n`,
  )
  await pool.query(`insert into ${table} (key, token, changes, claim, expires_us) values ($1, 1, 1, 'a', 2 ^ 52)`, [
    `${prefix}😀`,
  ])

  // The listing runs in this transaction, on the pool's only connection, so that the statistics below count its reads.
  await pool.query(`analyze ${table}; begin`)
  if (hasRowSecurity) {
    await pool.query(`create role ${table};
      grant select on all tables in schema public to ${table};
      create policy holdfast on ${table} using (current_user <> 'anon');
      alter table ${table} enable row level security;
      set local role ${table}`)
  }

  const listedKeys: string[] = []
  for await (const { key } of fixture.createStore({ table }, pool).list({ prefix })) listedKeys.push(key)
  const { rows } = await pool.query(
    `select (seq_tup_read + idx_tup_fetch)::int as read from pg_stat_xact_user_tables where relname = '${table}'`,
  )
  await pool.query('rollback')

  expect(listedKeys).toEqual([`${prefix}😀`])
  expect(rows[0].read).toBeLessThan(20)
})

// LATIN1 has no character after ÿ, which the upper bound of the scan could use.
it('a prefix may end with the last character of a database encoding other than UTF8', async () => {
  const database = uniqueName('latin')
  await fixture.server.sql(
    `create database ${database} encoding 'LATIN1' template template0 lc_collate 'C' lc_ctype 'C'`,
  )
  const store = fixture.createStore({}, fixture.createPool({}, fixture.server.url.replace(/postgres$/, database)))

  for (const prefix of ['ÿ', '~ÿ']) {
    await acquireOrThrow(store, `${prefix}ÿ`, 'a')

    const listedKeys: string[] = []
    for await (const { key } of store.list({ prefix })) listedKeys.push(key)

    expect(listedKeys).toEqual([`${prefix}ÿ`])
  }
})
