// The store's PL/pgSQL functions implement protocol/protocol.ts a second time. This test runs random sequences of
// operations on both, and compares the outcomes.
import { describe, it } from 'vitest'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { PostgresFixture } from '../harness.js'

describe('the lease functions in Postgres', () => {
  const fixture = PostgresFixture.forSuite()

  it('the PL/pgSQL functions have the same outcomes as protocol/protocol.ts in random histories', async () => {
    const store = fixture.createStore()
    await store.install()
    const pool = fixture.createPool({ max: 1 })

    // Backdates every timestamp instead of waiting. A `reserved_us` of 0 means that the key is not reserved.
    const backdateStatements = [
      'update holdfast_lease set granted_us = granted_us - $2, expires_us = expires_us - $2, reserved_us = case reserved_us when 0 then 0 else reserved_us - $2 end',
      'update holdfast_lease_waiter set since_us = since_us - $2, fresh_us = fresh_us - $2',
      'update holdfast_lease_holder set granted_us = granted_us - $2, expires_us = expires_us - $2',
      'update holdfast_lease_ended set until_us = until_us - $2',
    ]
    const ageKeys = async (keys: readonly string[], ms: number) => {
      for (const sql of backdateStatements) await pool.query(`${sql} where key = any($1)`, [keys, ms * 1_000])
    }

    await expectMatchesMemoryStore(store, ageKeys, 100)
  })
})
