// Detects that an Express handler has thrown. Express passes an error only to later error handlers, so a middleware
// would take their 500 for the handler's own response. So an error handler is appended to the route. It reports the
// error and passes it on.
import type { ExpressRequest } from './express-types.js'
import { hasStatus } from './node-request.js'

/** An Express route. It also has a function for each HTTP method, and `all`, which append a handler. */
type Route = { readonly methods?: Readonly<Record<string, boolean>> } & Readonly<Record<string, unknown>>

const listeners = new WeakMap<object, () => void>()
const watchedMethods = new WeakMap<Route, Set<string>>()

/** Calls `listener` if an error without an HTTP status leaves one of the routes that handle this request. */
export function onRouteError(req: ExpressRequest & { route?: Route }, listener: () => void): void {
  listeners.set(req, listener)
  let current: Route | undefined
  const set = (route: Route | undefined) => {
    current = route
    if (route) watch(route, req.method.toLowerCase())
  }
  set(req.route)
  // After `app.use(middleware)` the route is not chosen yet. Express sets `req.route` before it runs the handlers.
  Object.defineProperty(req, 'route', { configurable: true, enumerable: true, get: () => current, set })
}

function watch(route: Route, requested: string): void {
  // Appending under a method that the route does not have yet would change which requests it matches.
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
