// Compares the PL/pgSQL functions with the protocol in TypeScript.
import { describe, it } from 'vitest'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { PostgresFixture } from '../harness.js'

describe('the functions in the database', () => {
  const bench = PostgresFixture.forSuite()

  it('give the same answers as protocol/protocol.ts in random histories', async () => {
    const store = bench.createStore()
    await store.install()
    const pool = bench.createPool({ max: 1 })
    const age = [
      'update holdfast_lease set granted_us = granted_us - $2, expires_us = expires_us - $2, reserved_us = case reserved_us when 0 then 0 else reserved_us - $2 end',
      'update holdfast_lease_waiter set since_us = since_us - $2, fresh_us = fresh_us - $2',
      'update holdfast_lease_holder set granted_us = granted_us - $2, expires_us = expires_us - $2',
      'update holdfast_lease_ended set until_us = until_us - $2',
    ]
    const passes = async (keys: readonly string[], ms: number) => {
      for (const sql of age) await pool.query(`${sql} where key = any($1)`, [keys, ms * 1_000])
    }
    await expectMatchesMemoryStore(store, passes, 100)
  })
})
