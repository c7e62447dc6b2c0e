import fastify from 'fastify'
import { closeDatabase, prepareDatabase } from './database.js'
import { paymentRoutes } from './payments.js'
import { startSettlement } from './settlement.js'

await prepareDatabase()

const app = fastify({ logger: true })
app.addHook('onClose', closeDatabase)
await app.register(paymentRoutes)

let stoppingSince: number | undefined
function stop() {
  // One signal can arrive twice, for example through npm. Only a later signal exits immediately.
  if (stoppingSince === undefined) void app.close()
  else if (Date.now() - stoppingSince > 1_000) process.exit(1)
  stoppingSince ??= Date.now()
}
process.on('SIGINT', stop).on('SIGTERM', stop)

startSettlement(app.log)
await app.listen({ port: Number(process.env.PORT ?? 3000), host: process.env.HOST ?? 'localhost' })
