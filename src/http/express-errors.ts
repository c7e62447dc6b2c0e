// Detects that an Express handler has thrown. Express passes an error only to later error handlers. An earlier
// middleware sees just the resulting 500, and cannot tell it from a 500 that the handler sent on purpose. So this file
// appends an error handler to the route, which reports the error and passes it on.
import type { ExpressRequest } from './express-types.js'
import { hasStatus } from './node-request.js'

/** An Express route. It also has functions that append a handler: one for each HTTP method, and `all`. */
type Route = { readonly methods?: Readonly<Record<string, boolean>> } & Readonly<Record<string, unknown>>

const listeners = new WeakMap<object, () => void>()
const watchedMethods = new WeakMap<Route, Set<string>>()

/** Calls `listener` if a route that handles this request ends with an error that has no HTTP status. */
export function onRouteError(req: ExpressRequest & { route?: Route }, listener: () => void): void {
  listeners.set(req, listener)
  let current: Route | undefined
  const set = (route: Route | undefined) => {
    current = route
    if (route) watch(route, req.method.toLowerCase())
  }
  set(req.route)
  // If the middleware was added with `app.use`, the route is not chosen yet. Express assigns `req.route` before it runs
  // the route's handlers, so a setter catches the route in time.
  Object.defineProperty(req, 'route', { configurable: true, enumerable: true, get: () => current, set })
}

function watch(route: Route, requested: string): void {
  // The error handler is appended only for an HTTP method that the route already has. Otherwise the route would begin
  // to match other requests.
  const method = route.methods?._all ? 'all' : route.methods?.[requested] ? requested : undefined
  const watched = watchedMethods.get(route) ?? new Set()
  if (method === undefined || watched.has(method)) return
  watchedMethods.set(route, watched.add(method))
  const append = route[method]
  if (typeof append === 'function') append.call(route, notifyListener)
}

/** Express recognizes an error handler by its four parameters. */
function notifyListener(error: unknown, req: object, _res: unknown, next: (error: unknown) => void): void {
  if (!hasStatus(error)) listeners.get(req)?.()
  next(error)
}
