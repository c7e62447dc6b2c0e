import { eq } from 'drizzle-orm'
import type { FastifyInstance } from 'fastify'
import { fastifyIdempotent } from 'holdfast/http'
import { postgresChanges } from 'holdfast/postgres'
import { cache, db, pool, records } from './database.js'
import { payments } from './schema.js'

// The header stands in for your authentication.
const headers = { type: 'object', required: ['account'] }
const body = { type: 'object', required: ['cents'], properties: { cents: { type: 'integer', minimum: 1 } } }
const params = { type: 'object', properties: { id: { type: 'integer' } } }

export async function paymentRoutes(app: FastifyInstance) {
  const cached = cache.namespace('payments', {
    load: async (id: number) => (await db.select().from(payments).where(eq(payments.id, id))).at(0),
  })
  // Each process caches in its own memory, and hears of every write from Postgres.
  await cache.follow(postgresChanges(pool), { payments: (row) => cached.invalidate(row.id) })

  const idempotent = fastifyIdempotent(records, { scope: (request) => String(request.headers.account) })

  app.post<{ Headers: { account: string }; Body: { cents: number } }>(
    '/payments',
    { schema: { headers, body }, ...idempotent },
    async (request, reply) => {
      const values = { account: request.headers.account, cents: request.body.cents }
      const [payment] = await db.insert(payments).values(values).returning()
      reply.code(201)
      return payment
    },
  )

  app.get<{ Params: { id: number } }>('/payments/:id', { schema: { headers, params } }, async (request, reply) => {
    const payment = await cached.get(request.params.id)
    return payment?.account === request.headers.account ? payment : reply.callNotFound()
  })
}
