// Settings of the server that change what an ordinary statement does.
import { expect, it } from 'vitest'
import type { ChangeSourceBackend } from '../../../src/cache/follow/types.js'
import { StaleTokenError } from '../../../src/core/errors.js'
import { once } from '../../../src/idempotency/index.js'
import { mysqlChanges, mysqlFence, mysqlRecords } from '../../../src/stores/mysql/index.js'
import { range } from '../../cache/helpers.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK } from '../../fence/prune-cases.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from './harness.js'

const bench = MysqlFixture.forSuite()

/** A pool of one connection. Its replacements get the setting too, because Holdfast closes a connection after some statements. */
function poolWith(setting: string) {
  const pool = bench.createPool({ connectionLimit: 1 })
  pool.pool.on('connection', (connection) => connection.query(`SET SESSION ${setting}`))
  return pool
}

it.each(['CHAIN', 'RELEASE'])('with completion_type %s, a fence leaves its connection as it was', async (type) => {
  const [pool, table] = [poolWith(`completion_type = '${type}'`), uniqueName('fence')]
  const session = async () => (await pool.query('SELECT CONNECTION_ID(), @@completion_type'))[0]
  const before = await session()
  const fence = mysqlFence({ table })
  await fence.transaction(pool, grantWithToken('order', OLD_TOKEN))
  await expect(fence.transaction(pool, grantWithToken('order', OLD_TOKEN - 1))).rejects.toThrow(StaleTokenError)
  await fence.install(pool)
  expect(await fence.prune(pool, OLDER_THAN_A_WEEK)).toBe(1)
  expect(await session()).toEqual(before)
})

it('with sql_safe_updates, leases and records are written and pruned', async () => {
  const table = uniqueName('leases')
  await Promise.all([bench.createStore({ table }).install(), mysqlRecords(bench.sharedPool).install()])
  const pool = poolWith('sql_safe_updates = 1')
  const store = bench.createStore({ table }, pool)
  await store.release(makeGrant('used', 'a', await acquireOrThrow(store, 'used', 'a')))
  await bench.sharedPool.query(`INSERT INTO ${table} (lease_key, expires_us) VALUES ('unused', 1)`)
  await store.prune()
  expect((await pool.query(`SELECT CAST(lease_key AS CHAR) AS name FROM ${table}`))[0]).toEqual([{ name: 'used' }])

  const records = mysqlRecords(pool)
  await once(records, { key: 'paid', fingerprint: 'same' }, () => 'done')
  await bench.sharedPool.query('UPDATE holdfast_record SET keep_us = 1')
  await records.prune()
  expect((await pool.query('SELECT 1 FROM holdfast_record'))[0]).toEqual([])
  await records.close?.()
})

it('with sql_safe_updates, changes move from the inbox to the log, and the log is pruned', async () => {
  const countOf = async (rows: string) => Object((await bench.sharedPool.query(`SELECT 1 FROM ${rows}`))[0]).length
  await bench.sharedPool.query('CREATE TABLE items (id INT)')
  const log = await (mysqlChanges(poolWith('sql_safe_updates = 1')) as ChangeSourceBackend).open(['items'])
  for (const count of [1, 2, 500]) {
    const position = await log.end()
    await bench.sharedPool.query('INSERT INTO items VALUES ?', [range(count).map((id) => [id])])
    expect(await log.read(position)).toMatchObject({ changes: { length: count } })
  }
  await bench.sharedPool.query('UPDATE holdfast_changes_log SET at_us = 1 WHERE number > 0')
  await log.maintain()
  expect([await countOf('holdfast_changes'), await countOf('holdfast_changes_log WHERE number > 0')]).toEqual([0, 1])
})
