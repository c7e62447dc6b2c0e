// The entry `holdfast/http`. It sends grants in HTTP requests, checks a received grant against a fence, and handles the
// `Idempotency-Key` header.
export { expressIdempotent } from './express.js'
export type { ExpressRequest, ExpressResponse } from './express-types.js'
export {
  type FastifyIdempotentHooks,
  type FastifyReply,
  type FastifyRequest,
  fastifyIdempotent,
  fastifyRun,
} from './fastify.js'
export { type FencedHandler, type FencedOptions, fenced } from './fenced.js'
export { type FencedFetchOptions, fencedFetch } from './fenced-fetch.js'
export type { IdempotentOptions, ResponseDecision } from './gate.js'
export { type ClaimForm, formatGrant, GRANT_HEADER, parseGrant } from './grant-header.js'
export { type HonoContext, honoIdempotent } from './hono.js'
export { type IdempotentHandler, idempotent } from './idempotent.js'
