import { setTimeout as sleep } from 'node:timers/promises'
import fastify from 'fastify'
import { completeAbandonedOrders } from './abandoned-orders.js'
import { closeHoldfast, pool, prepareDatabase } from './database.js'
import { followProducts } from './products.js'
import { routes } from './routes.js'

await prepareDatabase()
await followProducts()

const app = fastify({ logger: true })
app.addHook('onClose', () => pool.end())
await app.register(routes)

async function stop() {
  setTimeout(() => process.exit(1), 25_000) // in case a step hangs
  const { server } = app
  // Without these two lines, server.close would wait for the keep-alive connections of a proxy.
  server.prependListener('request', (_request, response) => response.setHeader('Connection', 'close'))
  server.keepAliveTimeout = 1
  await Promise.race([new Promise((resolve) => server.close(resolve)), sleep(10_000)])
  server.closeAllConnections()
  await closeHoldfast()
  await app.close() // last, because the onClose hooks of plugins disconnect the clients that jobs use
  process.exit()
}
let stopping: Promise<void> | undefined // one signal can arrive twice, for example through npm
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => (stopping ??= stop()))

completeAbandonedOrders(app.log)
await app.listen({ port: Number(process.env.PORT ?? 3000), host: process.env.HOST ?? 'localhost' })
