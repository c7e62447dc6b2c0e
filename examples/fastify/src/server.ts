import { setTimeout as sleep } from 'node:timers/promises'
import fastify from 'fastify'
import { completeAbandonedOrders } from './abandoned-orders.js'
import { closeDatabase, prepareDatabase } from './database.js'
import { followProducts } from './products.js'
import { routes } from './routes.js'

await prepareDatabase()
await followProducts()

const app = fastify({ logger: true, return503OnClosing: false })
await app.register(routes)

async function stop() {
  setTimeout(() => process.exit(1), 25_000) // in case a step hangs
  // Fastify closes a proxy's keep-alive connection after its next request. This closes one that stays idle.
  app.server.keepAliveTimeout = 1
  await Promise.race([app.close(), sleep(10_000)])
  await closeDatabase()
  process.exit()
}
let stopping: Promise<void> | undefined // one signal can arrive twice, for example through npm
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => (stopping ??= stop()))

completeAbandonedOrders(app.log)
await app.listen({ port: Number(process.env.PORT ?? 3000), host: process.env.HOST ?? 'localhost' })
