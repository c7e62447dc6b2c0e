import { eq } from 'drizzle-orm'
import type { FastifyInstance } from 'fastify'
import { fastifyIdempotent } from 'holdfast/http'
import { postgresChanges } from 'holdfast/postgres'
import { cache, db, pool, records } from './database.js'
import { accountOf } from './login.js'
import { payments } from './schema.js'

const body = { type: 'object', required: ['cents'], properties: { cents: { type: 'integer', minimum: 1 } } }
const params = { type: 'object', properties: { id: { type: 'integer' } } }

export async function paymentRoutes(app: FastifyInstance) {
  const cached = cache.namespace('payments', {
    load: async (id: number) => (await db.select().from(payments).where(eq(payments.id, id))).at(0),
  })
  // Each process caches in its own memory, and hears of every write from Postgres.
  await cache.follow(postgresChanges(pool), { payments: (row) => cached.invalidate(row.id) })

  const idempotent = fastifyIdempotent(records, { scope: (request) => accountOf(request.headers.authorization) })

  app.post<{ Body: { cents: number } }>('/payments', { schema: { body }, ...idempotent }, async (request, reply) => {
    const values = { account: accountOf(request.headers.authorization), cents: request.body.cents }
    const [payment] = await db.insert(payments).values(values).returning()
    reply.code(201)
    return payment
  })

  app.get<{ Params: { id: number } }>('/payments/:id', { schema: { params } }, async (request, reply) => {
    const account = accountOf(request.headers.authorization)
    const payment = await cached.get(request.params.id)
    return payment?.account === account ? payment : reply.callNotFound()
  })
}
