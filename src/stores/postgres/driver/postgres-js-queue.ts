// Tells whether `sql.begin` of postgres.js waits for a free connection, or for the server. Only the second wait has a
// time limit, because a healthy pool can be busy for minutes.
import { channel } from 'node:diagnostics_channel'
import { isQueued, type PostgresJs } from './postgres-js.js'

/** For each pool, how many of its connections are stuck in a transaction that has had no response. */
const abandoned = new WeakMap<PostgresJs, number>()

/** Version 4 publishes each new transaction here, and sets its `connection` later. */
const starts = channel('tracing:postgres:transaction:start')

export function trackAbandonedTransaction(sql: PostgresJs, finished: Promise<unknown>): void {
  const count = (change: number) => abandoned.set(sql, (abandoned.get(sql) ?? 0) + change)
  const forget = () => count(-1)
  count(1)
  finished.then(forget, forget)
}

/** Calls `sql.begin`. Once silent connections fill the whole pool, `waitsForPool` is false: none will become free. */
export function beginWithQueueTracking(
  sql: PostgresJs,
  use: Parameters<PostgresJs['begin']>[1],
): { readonly finished: Promise<unknown>; waitsForPool(): boolean } {
  const { options } = sql as PostgresJs & { options?: { max?: number } }
  let isInQueue = () => false
  const waitsForPool = () => isInQueue() && (abandoned.get(sql) ?? 0) < (options?.max ?? 1)
  const onStart = (transaction: unknown): void => {
    isInQueue = () => (transaction as { connection?: unknown }).connection === null
  }
  starts.subscribe(onStart)
  // Behind a tracer's Proxy, each read of `sql.unsafe` returns a new wrapper. The descriptor has the function itself.
  const found = Object.getOwnPropertyDescriptor(sql, 'unsafe')
  const unsafe: PostgresJs['unsafe'] = found?.value ?? sql.unsafe
  const value: typeof unsafe = (...values) => {
    const query = unsafe.apply(sql, values)
    isInQueue = () => isQueued(query as object)
    return query
  }
  // Private API of postgres: sql.unsafe (written), to get the statement that `begin` of version 3 sends before it returns.
  Reflect.defineProperty(sql, 'unsafe', { value, configurable: found?.configurable ?? true })
  try {
    return { finished: sql.begin('', use), waitsForPool }
  } finally {
    if (found === undefined) Reflect.deleteProperty(sql, 'unsafe')
    else Reflect.defineProperty(sql, 'unsafe', found)
    starts.unsubscribe(onStart)
  }
}
