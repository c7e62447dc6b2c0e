import { shutdownOnSignals } from 'holdfast'
import { scheduleAbandonedOrders } from './abandoned-orders.js'
import { app } from './app.js'
import { closeHoldfast, leases, pool, prepareDatabase } from './database.js'
import { followProducts } from './products.js'

await prepareDatabase()
await followProducts()
scheduleAbandonedOrders()

// In a container, set HOST=0.0.0.0.
const server = app.listen(Number(process.env.PORT ?? 3000), process.env.HOST ?? 'localhost')

async function close() {
  await closeHoldfast()
  await pool.end()
}
shutdownOnSignals({ leases, server, close })
