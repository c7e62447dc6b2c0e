// A long transaction is open and has locked rows of the application, and one process has used up its pool.

import { defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { USUAL_STORES } from './stores.js'

/** Features name the rows to lock by creating tables that begin with `busy_`. */
const TABLES = "select tablename from pg_tables where tablename like 'busy\\_%'"

defineEventTests(
  'busy-database',
  'work goes on beside a long transaction and a full pool',
  USUAL_STORES,
  async (deployment) => {
    const [first] = await deployment.startTwo()
    const long = await deployment.pool.connect()
    try {
      await long.query('begin isolation level repeatable read; select txid_current()')
      for (const { tablename } of (await long.query(TABLES)).rows) {
        await long.query(`select * from ${tablename} order by 1 limit 1 for update`)
      }
      const releasePool = await first.exhaustPool()
      await deployment.expectProgressIn(first, nowMs() + deployment.ttlMs)
      releasePool()
      await deployment.expectProgress()
    } finally {
      long.release(true)
    }
  },
)
