import { shutdownOnSignals } from 'holdfast'
import { scheduleAbandonedOrders } from './abandoned-orders.js'
import { app } from './app.js'
import { close, leases, records } from './database.js'
import { changesPool, followProducts } from './products.js'

await records.install()
await followProducts()
scheduleAbandonedOrders()

// In a container, set HOST=0.0.0.0.
const server = app.listen(Number(process.env.PORT ?? 3000), process.env.HOST ?? 'localhost')

shutdownOnSignals({ leases, server, close: () => close().finally(() => changesPool.end()) })
