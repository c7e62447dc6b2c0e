import fastify from 'fastify'
import { shutdownOnSignals } from 'holdfast'
import { completeAbandonedOrders } from './abandoned-orders.js'
import { close, leases, prepareDatabase } from './database.js'
import { changesPool, followProducts } from './products.js'
import { routes } from './routes.js'

await prepareDatabase()
await followProducts()

const app = fastify({ logger: true })
app.addHook('onClose', () => changesPool.end())
await app.register(routes)

// The app closes last, because the onClose hooks of plugins disconnect the application's clients.
shutdownOnSignals({ leases, server: app.server, close: () => close().finally(() => app.close()) })

completeAbandonedOrders(app.log)
// For 'localhost', Fastify can start a second server, which the shutdown would miss. In a container, set HOST=0.0.0.0.
await app.listen({ port: Number(process.env.PORT ?? 3000), host: process.env.HOST ?? '127.0.0.1' })
