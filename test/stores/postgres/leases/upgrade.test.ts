// A database of version 1 works with this version, before and after its upgrade.
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { defineLimitTests } from '../../shared/sql/limit-cases.js'
import { expectGoldenLeasesUsable, expectGoldenRecordsUsable, readGoldenGrant } from '../../shared/sql/version-1.js'
import { acquireOrThrow, captureError, PostgresFixture, uniqueName, waitForIdlePool } from '../harness.js'

const bench = PostgresFixture.forSuite()
/** Keeps the free key of the stored sample from being pruned. */
const CENTURY_MS = 100 * 365 * 86_400_000
const golden = readFileSync(new URL('../golden/version-1.sql', import.meta.url), 'utf8')

it.each(['unchanged', 'after install()'])('leases, fences and idempotency records of version 1, %s', async (how) => {
  const { pool } = await version1()
  const store = bench.createStore({ migrate: false, retentionMs: CENTURY_MS }, pool)
  const records = postgresRecords(pool, { migrate: false })
  const fence = postgresFence()
  if (how !== 'unchanged') {
    await store.install()
    await records.install()
    await fence.install(pool)
  }

  const grant = await readGoldenGrant(store)
  const admit = async (token: number, claim: string) => {
    const tx = await pool.connect()
    try {
      await tx.query('begin')
      await fence.admit(tx, { ...grant, token, claim })
      await tx.query('commit')
    } finally {
      tx.release(true)
    }
  }
  expect(await captureError(admit(grant.token - 1, 'old'))).toBeInstanceOf(StaleTokenError)
  expect(await captureError(admit(grant.token, 'old'))).toBeInstanceOf(StaleTokenError)
  await admit(grant.token, grant.claim)
  const lower = pool.query('update reports set fence = $1', [grant.token - 1])
  expect(await captureError(lower)).toMatchObject({ code: 'HF001' })

  await expectGoldenLeasesUsable(store)
  await expectGoldenRecordsUsable(records)
})

async function version1() {
  const database = uniqueName('version_1')
  await bench.server.sql(`create database ${database}`)
  const url = bench.server.url.replace(/postgres$/, database)
  const pool = bench.createPool({ max: 4 }, url)
  await pool.query(golden)
  return { database, url, pool }
}

defineLimitTests(async () => {
  const { database, url, pool } = await version1()
  return {
    createStore: (options) => bench.createStore({ retentionMs: CENTURY_MS, ...options }, pool),
    async createRestrictedStore() {
      await pool.query(`create role ${database};
        grant select, insert, update, delete on all tables in schema public to ${database}`)
      return bench.createStore({ retentionMs: CENTURY_MS }, bench.createPool({ options: `-c role=${database}` }, url))
    },
    queryRows: async (sql) => (await pool.query(sql)).rows,
    revoke: (force) => pool.query(`select holdfast_lease_v1_revoke('k', ${force}, 60000, '1000')`),
  }
})

it('tables of version 1, and the table that the upgrade adds, are closed to the roles of Supabase', async () => {
  const { url, pool } = await version1()
  await pool.query(`create role anon; grant all on all tables in schema public to anon;
    alter default privileges in schema public grant all on tables to anon`)
  const anon = bench.createPool({ options: '-c role=anon' }, url)
  // Each new store tries once, and gives up if the tables are in use.
  await waitUntil('the table is closed', async () => {
    await acquireOrThrow(bench.createStore({}, pool), uniqueName(), 'a')
    await waitForIdlePool(pool)
    return captureError(anon.query('select from holdfast_lease'))
  })
  await acquireOrThrow(bench.createStore({}, pool), 'k', 'a', { limit: 2 })
  expect(await captureError(anon.query('select from holdfast_lease_holder'))).toMatchObject({ code: '42501' })
})

it('the upgrade gives up while a backup has locked the tables, and succeeds afterwards', async () => {
  const { pool } = await version1()
  const store = bench.createStore({}, pool)
  const backup = await pool.connect()
  await backup.query('begin; lock table holdfast_lease_waiter in access share mode')
  const error = await captureError(acquireOrThrow(store, 'k', 'a', { limit: 2 }))
  await backup.query('rollback')
  backup.release()
  expect(error).toMatchObject({ outcome: 'none', permanent: false })
  await acquireOrThrow(store, 'k', 'a', { limit: 2 })
})
