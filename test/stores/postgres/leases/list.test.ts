// What a listing reads and transfers.
import { expect, it } from 'vitest'
import { acquireOrThrow, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()

it('a listing transfers no free keys', async () => {
  const [store, proxy] = [bench.createStore(), await bench.startProxy()]
  const free = Array.from({ length: 300 }, (_, i) => `order ${i}`)
  await Promise.all(['held', ...free].map((key) => acquireOrThrow(store, key, 'a')))
  await Promise.all(free.map((key) => store.release(makeGrant(key, 'a'))))
  const keys: string[] = []
  for await (const { key } of bench.createStore({}, bench.createPool({}, bench.urlThrough(proxy))).list())
    keys.push(key)
  expect(keys).toEqual(['held'])
  expect(proxy.counts.bytesToClient).toBeLessThan(3_000)
})

it('a listing omits a free key that only remembers a withdrawn claim', async () => {
  const store = bench.createStore({ table: uniqueName('listed') })
  await store.install()
  for (const key of ['held', 'withdrawn']) await acquireOrThrow(store, key, 'a')
  await store.withdraw('withdrawn', 'a')
  const keys: string[] = []
  for await (const { key } of store.list()) keys.push(key)
  expect(keys).toEqual(['held'])
})

const cases = ['job/', 'j%_\\', 'jöb😀'].flatMap((prefix) => [
  { prefix, hasRowSecurity: false },
  { prefix, hasRowSecurity: true },
])

it.each(cases)('a listing reads only the keys with its prefix: %j', async ({ prefix, hasRowSecurity }) => {
  const [table, pool] = [uniqueName('listed'), bench.createPool({ max: 1 })]
  await bench.createStore({ table }).install()
  await pool.query(
    `insert into ${table} (key, token) select start || n, n from unnest('{a,jz,z}'::text[]) start, generate_series(1, 2000) n`,
  )
  await pool.query(`insert into ${table} (key, token, changes, claim, expires_us) values ($1, 1, 1, 'a', 2 ^ 52)`, [
    `${prefix}😀`,
  ])
  await pool.query(`analyze ${table}; begin`)
  if (hasRowSecurity) {
    await pool.query(`create role ${table};
      grant select on all tables in schema public to ${table};
      create policy holdfast on ${table} using (current_user <> 'anon');
      alter table ${table} enable row level security;
      set local role ${table}`)
  }
  const keys: string[] = []
  for await (const { key } of bench.createStore({ table }, pool).list({ prefix })) keys.push(key)
  const { rows } = await pool.query(
    `select (seq_tup_read + idx_tup_fetch)::int as read from pg_stat_xact_user_tables where relname = '${table}'`,
  )
  await pool.query('rollback')
  expect(keys).toEqual([`${prefix}😀`])
  expect(rows[0].read).toBeLessThan(20)
})

it('a prefix may end with the last character of a database encoding other than UTF8', async () => {
  const name = uniqueName('latin')
  await bench.server.sql(`create database ${name} encoding 'LATIN1' template template0 lc_collate 'C' lc_ctype 'C'`)
  const store = bench.createStore({}, bench.createPool({}, bench.server.url.replace(/postgres$/, name)))
  for (const prefix of ['ÿ', '~ÿ']) {
    await acquireOrThrow(store, `${prefix}ÿ`, 'a')
    const keys: string[] = []
    for await (const { key } of store.list({ prefix })) keys.push(key)
    expect(keys).toEqual([`${prefix}ÿ`])
  }
})
