// Compares the stored procedures with the protocol in TypeScript.
import { describe, it } from 'vitest'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { MysqlFixture } from '../harness.js'

describe('the procedures in the database', () => {
  const bench = MysqlFixture.forSuite({ args: ['--innodb-flush-log-at-trx-commit=0'] })

  it('give the same answers as protocol/protocol.ts in random histories', async () => {
    const store = bench.createStore()
    await store.install()
    const age = [
      'UPDATE holdfast_lease SET granted_us = granted_us - ?, expires_us = expires_us - ?, reserved_us = IF(reserved_us = 0, 0, reserved_us - ?)',
      'UPDATE holdfast_lease_waiter SET since_us = since_us - ?, fresh_us = fresh_us - ?',
      'UPDATE holdfast_lease_waiter_limit SET fresh_us = fresh_us - ?',
      'UPDATE holdfast_lease_holder SET granted_us = granted_us - ?, expires_us = expires_us - ?',
      'UPDATE holdfast_lease_ended SET until_us = until_us - ?',
    ]
    const passes = async (keys: readonly string[], ms: number) => {
      for (const sql of age) {
        const us = Array.from({ length: sql.split('?').length - 1 }, () => ms * 1_000)
        await bench.sharedPool.query(`${sql} WHERE lease_key IN (?)`, [...us, keys.map((key) => Buffer.from(key))])
      }
    }
    await expectMatchesMemoryStore(store, passes, 60)
  })
})
