// A database of version 1 works with this version, before and after its upgrade.
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import { defineLimitTests } from '../../shared/sql/limit-cases.js'
import { expectGoldenLeasesUsable, expectGoldenRecordsUsable, readGoldenGrant } from '../../shared/sql/version-1.js'
import { acquireOrThrow, expectRejection, MysqlFixture, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite()
/** DELIMITER is a command of the client program. */
const golden = readFileSync(new URL('../golden/version-1.sql', import.meta.url), 'utf8')
  .replaceAll(/DELIMITER \/\/\n|\nDELIMITER ;/g, '')
  .replaceAll('END//', 'END;')
/** The free keys of the golden file are old enough to be pruned. */
const KEEP_KEYS = { retentionMs: 100 * 365 * 86_400_000 }

it.each(['unchanged', 'after install()'])('leases, fences and idempotency records of version 1, %s', async (how) => {
  const { pool } = await version1()
  const store = bench.createStore({ ...KEEP_KEYS, migrate: false }, pool)
  const records = mysqlRecords(pool, { migrate: false })
  const fence = mysqlFence()
  if (how !== 'unchanged') {
    await store.install()
    await records.install()
    await fence.install(pool)
  }

  const grant = await readGoldenGrant(store)
  const admit = async (token: number, claim: string) => {
    const tx = await pool.getConnection()
    try {
      await tx.beginTransaction()
      await fence.admit(tx, { ...grant, token, claim })
      await tx.commit()
    } finally {
      tx.destroy()
    }
  }
  expect(await expectRejection(admit(grant.token - 1, 'old'))).toBeInstanceOf(StaleTokenError)
  expect(await expectRejection(admit(grant.token, 'old'))).toBeInstanceOf(StaleTokenError)
  await admit(grant.token, grant.claim)
  const lower = pool.query('UPDATE reports SET fence = ?', [grant.token - 1])
  expect(await expectRejection(lower)).toMatchObject({ message: expect.stringMatching(/stale token/) })

  await expectGoldenLeasesUsable(store)
  await expectGoldenRecordsUsable(records)
})

async function version1() {
  const database = uniqueName('version1')
  await bench.sharedPool.query(`CREATE DATABASE ${database}`)
  await bench.createPool({ database, multipleStatements: true, connectionLimit: 1 }).query(golden)
  async function storeWith(rights: string) {
    await bench.sharedPool.query(`CREATE USER ${database} IDENTIFIED BY 'secret'`)
    await bench.sharedPool.query(`GRANT ${rights} ON ${database}.* TO ${database}`)
    return bench.createStore(KEEP_KEYS, bench.createPool({ database, user: database, password: 'secret' }))
  }
  return { pool: bench.createPool({ database }), storeWith }
}

const RIGHTS = 'SELECT, INSERT, UPDATE, DELETE, EXECUTE'

defineLimitTests(async () => {
  const { pool, storeWith } = await version1()
  return {
    createStore: (options) => bench.createStore({ ...KEEP_KEYS, ...options }, pool),
    createRestrictedStore: () => storeWith(RIGHTS),
    queryRows: async (sql) => (await pool.query(sql))[0] as unknown[],
    revoke: (force) => pool.query(`CALL holdfast_lease_v1_revoke('k', ${force}, 60000)`),
  }
})

it('the rights that created version 1 are enough for the upgrade', async () => {
  const store = await (await version1()).storeWith(`${RIGHTS}, CREATE, INDEX, CREATE ROUTINE`)
  for (const claim of ['a', 'b']) await acquireOrThrow(store, 'k', claim, { limit: 2 })
  expect((await store.inspect('k'))?.holders).toHaveLength(2)
})
