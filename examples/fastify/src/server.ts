import fastify from 'fastify'
import { closeDatabase, prepareDatabase } from './database.js'
import { paymentRoutes } from './payments.js'
import { startSettlement } from './settlement.js'

await prepareDatabase()

const app = fastify({ logger: true })
app.addHook('onClose', closeDatabase)
await app.register(paymentRoutes)
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => app.close())

startSettlement(app.log)
await app.listen({ port: Number(process.env.PORT ?? 3000), host: process.env.HOST ?? 'localhost' })
