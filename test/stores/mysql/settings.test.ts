// Settings of the server that change what an ordinary statement does.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../../src/core/errors.js'
import { once } from '../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords } from '../../../src/stores/mysql/index.js'
import { A_WEEK, grantAt, OLD } from '../../fence/prune-cases.js'
import { Bench, fresh, granted, grantOf } from './harness.js'

const bench = Bench.here()

/** A pool whose only connection has the setting. */
async function poolWith(setting: string) {
  const pool = bench.pool({ connectionLimit: 1 })
  await pool.query(`SET SESSION ${setting}`)
  return pool
}

it.each(['CHAIN', 'RELEASE'])('with completion_type %s, a fence leaves its connection as it was', async (type) => {
  const [pool, table] = [await poolWith(`completion_type = '${type}'`), fresh('fence')]
  const session = async () => (await pool.query('SELECT CONNECTION_ID(), @@completion_type'))[0]
  const before = await session()
  const fence = mysqlFence({ table })
  await fence.transaction(pool, grantAt('order', OLD))
  await expect(fence.transaction(pool, grantAt('order', OLD - 1))).rejects.toThrow(StaleTokenError)
  await fence.install(pool)
  expect(await fence.prune(pool, A_WEEK)).toBe(1)
  expect(await session()).toEqual(before)
})

it('with sql_safe_updates, leases and records are written and pruned', async () => {
  const table = fresh('leases')
  await Promise.all([bench.store({ table }).install(), mysqlRecords(bench.shared).install()])
  const pool = await poolWith('sql_safe_updates = 1')
  const store = bench.store({ table }, pool)
  await store.release(grantOf('used', 'a', await granted(store, 'used', 'a')))
  await bench.shared.query(`INSERT INTO ${table} (lease_key, expires_us) VALUES ('unused', 1)`)
  await store.prune()
  expect((await pool.query(`SELECT CAST(lease_key AS CHAR) AS name FROM ${table}`))[0]).toEqual([{ name: 'used' }])

  const records = mysqlRecords(pool)
  await once(records, { key: 'paid', fingerprint: 'same' }, () => 'done')
  await bench.shared.query('UPDATE holdfast_record SET keep_us = 1')
  await records.prune()
  expect((await pool.query('SELECT 1 FROM holdfast_record'))[0]).toEqual([])
  await records.close?.()
})
