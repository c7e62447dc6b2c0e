// The application's database is busy: a long transaction stays open, and one process has exhausted its pool.
import { defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { USUAL_STORES } from './stores.js'

/** A feature can have the long transaction lock one of its rows, by creating a table whose name starts with `busy_`. */
const BUSY_TABLES_SQL = "select tablename from pg_tables where tablename like 'busy\\_%'"

defineEventTests(
  'busy-database',
  "work continues during a long transaction, and while the application's pool is exhausted",
  USUAL_STORES,
  async (deployment) => {
    const [busyProcess] = await deployment.startTwo()
    const longTransaction = await deployment.pool.connect()
    try {
      // `txid_current()` gives the transaction an id, as a write would.
      await longTransaction.query('begin isolation level repeatable read; select txid_current()')
      for (const { tablename } of (await longTransaction.query(BUSY_TABLES_SQL)).rows) {
        await longTransaction.query(`select * from ${tablename} order by 1 limit 1 for update`)
      }

      // To work after a full TTL, the process has to renew or acquire a lease without the application's pool.
      const releasePool = await busyProcess.exhaustPool()
      await deployment.expectProgressIn(busyProcess, nowMs() + deployment.ttlMs)

      releasePool()
      await deployment.expectProgress()
    } finally {
      longTransaction.release(true) // Closes the connection, which rolls the transaction back.
    }
  },
)
