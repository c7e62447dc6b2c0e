// Warns of a Fastify route that has only one of the two idempotency hooks. In `{ ...idempotent, preHandler: login }`,
// the login replaces a hook. Fastify does not expose a route's hooks, so each hook checks that the other one runs.
import type { Clock } from '../core/clock.js'
import { warnUnprotected } from './unprotected.js'

interface RoutedRequest {
  readonly method: string
  /** `config` is the same object for all requests of a route. */
  readonly routeOptions?: { readonly url?: string; readonly config?: object }
}

interface RawResponse {
  readonly statusCode?: number
  readonly writableEnded?: boolean
  once(event: 'close', listener: () => void): unknown
}

const routesWithPreHandler = new WeakSet<object>()

const routeOf = (request: RoutedRequest): object => request.routeOptions?.config ?? request

/** Uses the route's pattern, because the URL of a request can contain secrets. */
const nameOf = ({ method, routeOptions }: RoutedRequest): string => `${method} ${routeOptions?.url ?? '(no route)'}`

export function markPreHandlerRan(request: RoutedRequest): void {
  routesWithPreHandler.add(routeOf(request))
}

/** Only a 2xx counts: on a correct route, a login or a validator can redirect or reject before `preHandler` runs. */
export function warnIfPreHandlerMissing(clock: Clock, request: RoutedRequest, status: number): void {
  if (status >= 300 || routesWithPreHandler.has(routeOf(request))) return
  warnUnprotected(
    clock,
    `${nameOf(request)} responded without the preHandler hook of fastifyIdempotent, so a retry runs the handler again, unless an earlier hook responded`,
    'If the route has its own preHandler, list both: { ...idempotent, preHandler: [login, idempotent.preHandler] }',
  )
}

/** An error response does not count: if an earlier `onSend` hook throws, Fastify skips the later hooks. */
export function watchForMissingOnSend(
  clock: Clock,
  request: RoutedRequest,
  raw: RawResponse,
  hasRun: () => boolean,
): void {
  raw.once('close', () => {
    const { writableEnded, statusCode = 200 } = raw
    if (hasRun() || !writableEnded || statusCode >= 400) return
    warnUnprotected(
      clock,
      `${nameOf(request)} responded without the onSend hook of fastifyIdempotent, so a retry gets an error instead of the response`,
      'Give the route both hooks, as in { ...idempotent, onSend: [yours, idempotent.onSend] }, and respond without reply.hijack() or reply.raw',
    )
  })
}
