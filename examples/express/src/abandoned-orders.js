import { leases, pool } from './database.js'
import { completeOrder } from './orders.js'

// Records expire after 24 hours, and the provider's keys expire too, so an older order could be charged twice.
const ABANDONED = `select * from orders where status = 'pending'
  and created_at between now() - interval '12 hours' and now() - interval '5 minutes'`

/** One process at a time completes the orders whose clients have stopped retrying. */
export function scheduleAbandonedOrders() {
  leases.schedule('complete-orders', process.env.COMPLETE_ORDERS_CRON ?? '*/5 * * * *', async ({ signal }) => {
    const { rows } = await pool.query(ABANDONED)
    let failed = 0
    for (const order of rows) {
      if (signal.aborted) return
      await completeOrder(order).catch((error) => {
        failed++
        console.error(order.id, error)
      })
    }
    // Without this error, holdfast check and the alerts would count the run as successful.
    if (failed > 0) throw new Error(`${failed} of ${rows.length} orders could not be completed`)
  })
}
