import { setTimeout as sleep } from 'node:timers/promises'
import { scheduleAbandonedOrders } from './abandoned-orders.js'
import { app } from './app.js'
import { closeHoldfast, pool, prepareDatabase } from './database.js'
import { followProducts } from './products.js'

await prepareDatabase()
await followProducts()
scheduleAbandonedOrders()

const server = app.listen(Number(process.env.PORT ?? 3000), process.env.HOST ?? 'localhost')

async function stop() {
  setTimeout(() => process.exit(1), 25_000) // in case a step hangs
  // Without these two lines, server.close would wait for the keep-alive connections of a proxy.
  server.prependListener('request', (_req, res) => res.setHeader('Connection', 'close'))
  server.keepAliveTimeout = 1
  await Promise.race([new Promise((resolve) => server.close(resolve)), sleep(10_000)])
  await closeHoldfast()
  await pool.end() // last, because the job uses it
  process.exit()
}
let stopping // one signal can arrive twice, for example through npm
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => (stopping ??= stop()))
