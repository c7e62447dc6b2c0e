// @module-tag soak/everyday
// The application's database is busy: a long transaction stays open, and one process has exhausted its pool.
import { defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { USUAL_STORES } from './stores.js'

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
