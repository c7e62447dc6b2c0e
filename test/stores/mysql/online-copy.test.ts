// While a tool such as pt-online-schema-change copies one of Holdfast's tables, triggers repeat each write in the copy.
// The server then reports an `insertId` of 0, which normally carries the fencing token.
import type { RowDataPacket } from 'mysql2/promise'
import { expect, it, onTestFinished } from 'vitest'
import { mysqlRecords } from '../../../src/stores/mysql/index.js'
import { makeBeginRequest } from '../../idempotency/record-cases.js'
import { disablePruning } from '../shared/without-pruning.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from './harness.js'

const fixture = MysqlFixture.forSuite()
const queryRows = async (sql: string) => (await fixture.sharedPool.query<RowDataPacket[]>(sql))[0]

async function startCopy(table: string): Promise<void> {
  const newValues = (await queryRows(`SHOW COLUMNS FROM ${table}`)).map(({ Field }) => `NEW.\`${Field}\``)
  await queryRows(`CREATE TABLE ${table}_copy LIKE ${table}`)
  for (const event of ['INSERT', 'UPDATE']) {
    await queryRows(`CREATE TRIGGER ${table}_${event} AFTER ${event} ON ${table}
      FOR EACH ROW REPLACE INTO ${table}_copy VALUES (${newValues.join()})`)
  }
}

async function createRecordsBeingCopied(table: string, pool = fixture.sharedPool) {
  const records = mysqlRecords(pool, { table })
  onTestFinished(() => records.close())
  await records.install()
  await startCopy(table)
  return records
}

it.each([1, 5])('during a copy, acquires of %i uncontended keys return the stored tokens', async (keyCount) => {
  disablePruning()
  const table = uniqueName('lease')
  const store = fixture.createStore({ table })
  const keys = Array.from({ length: keyCount }, (_, i) => `key ${i}`)
  await store.install()
  await startCopy(table)

  // On MariaDB, the rounds after the first take the fast path.
  for (const claim of ['a', 'b', 'c', 'd']) {
    const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, claim, { holder: 'one' })))
    const rows = await queryRows(`SELECT token FROM ${table} ORDER BY lease_key`)
    expect(tokens).toEqual(rows.map(({ token }) => token))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, claim))))
  }
})

it('during a copy, the first attempt at an idempotency key gets the stored token', async () => {
  const table = uniqueName('record')
  const records = await createRecordsBeingCopied(table)

  const begun = await records.begin(makeBeginRequest({ key: 'order' }))

  const [row] = await queryRows(`SELECT token FROM ${table}`)
  expect(begun).toEqual({ is: 'run', token: row?.token, attempt: 1, afterUnknown: false })
})

it('if the token of a new record cannot be read during a copy, the outcome of the claim is unknown', async () => {
  disablePruning()
  const table = uniqueName('record')
  const adminRecords = await createRecordsBeingCopied(table)
  await queryRows('CREATE USER inserter')
  await queryRows(`GRANT INSERT ON ${table} TO inserter`)
  const records = mysqlRecords(fixture.createPool({ user: 'inserter' }), { table })
  onTestFinished(() => records.close())

  await expect(records.begin(makeBeginRequest({ key: 'order' }))).rejects.toMatchObject({ outcome: 'unknown' })

  expect(await adminRecords.inspect('order')).toMatchObject({ state: 'running' })
})
