import type { FastifyIdempotentHooks } from '../../src/http/index.js'

/** Returns route options with both hooks. Fastify copies its options, which the result of `fastifyIdempotent` rejects. */
export const toRouteOptions = ({ preHandler, onSend }: FastifyIdempotentHooks): FastifyIdempotentHooks => ({
  preHandler,
  onSend,
})
