// The stored procedures implement src/protocol/protocol.ts a second time, in SQL. This test sends the same random
// operations to them and to the memory store, and compares the responses.
import { describe, it } from 'vitest'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { MysqlFixture } from '../harness.js'

describe('the stored procedures', () => {
  // The server never crashes here, so it need not flush each commit to disk.
  const fixture = MysqlFixture.forSuite({ args: ['--innodb-flush-log-at-trx-commit=0'] })

  it('the MySQL store responds as the memory store does in random histories', async () => {
    const store = fixture.createStore()
    await store.install()

    const ageStatements = [
      'UPDATE holdfast_lease SET granted_us = granted_us - ?, expires_us = expires_us - ?, reserved_us = IF(reserved_us = 0, 0, reserved_us - ?)',
      'UPDATE holdfast_lease_waiter SET since_us = since_us - ?, fresh_us = fresh_us - ?',
      'UPDATE holdfast_lease_waiter_limit SET fresh_us = fresh_us - ?',
      'UPDATE holdfast_lease_holder SET granted_us = granted_us - ?, expires_us = expires_us - ?',
      'UPDATE holdfast_lease_ended SET until_us = until_us - ?',
    ]
    /** Simulates the passing of time, by moving every timestamp of the keys into the past. */
    const passTime = async (keys: readonly string[], ms: number) => {
      for (const sql of ageStatements) {
        const placeholderCount = sql.split('?').length - 1
        const shiftsUs = Array.from({ length: placeholderCount }, () => ms * 1_000)
        await fixture.sharedPool.query(`${sql} WHERE lease_key IN (?)`, [
          ...shiftsUs,
          keys.map((key) => Buffer.from(key)),
        ])
      }
    }

    await expectMatchesMemoryStore(store, passTime, 60)
  })
})
