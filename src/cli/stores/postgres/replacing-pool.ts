// Opens a new pool of postgres.js when a connection has gone silent. Unlike pg, that client cannot close a single
// connection, and keeps sending statements to it until the operating system gives up.
import { systemClock } from '../../../core/clock.js'
import { errorCodeOf } from '../../../stores/postgres/driver/failure.js'
import type { PostgresJs } from '../../../stores/postgres/driver/postgres-js.js'
import { ConnectionReplacer } from '../../../stores/shared/connection-replacer.js'
import type { PostgresPool } from './pool.js'

/** `first` and the pools of `open` are those of postgres.js. Only the statements of the store are watched. */
export function replacingPool(first: PostgresPool, open: () => Promise<PostgresPool>): PostgresPool {
  const pools = new ConnectionReplacer(first, {
    clock: systemClock,
    open,
    probe: (pool) => pool.ready(),
    close: (pool) => pool.end(),
    // The store's driver handles a standby.
    originOf: (error) => (errorCodeOf(error) === undefined ? 'client' : 'server'),
  })
  const sql = () => pools.current.client as PostgresJs
  const listen: PostgresJs['listen'] = (...args) => pools.watch(sql().listen(...args))
  // Private API of postgres: listen.channels, from which the store removes a failed LISTEN.
  Object.defineProperty(listen, 'channels', { get: () => Reflect.get(sql().listen, 'channels') })
  const methods: Pick<PostgresJs, 'unsafe' | 'begin' | 'listen'> = {
    unsafe: (...args) => pools.watch(sql().unsafe(...args)),
    begin: (...args) => pools.watch(sql().begin(...args)),
    listen,
  }
  const { options } = first.client as { options?: object }
  return {
    client: Object.assign((...args: never[]) => sql()(...args), methods, { options }),
    ready: () => pools.current.ready(),
    query: (text, values) => pools.current.query(text, values),
    transaction: (work) => pools.current.transaction(work),
    end: () => pools.close(),
  }
}
