// A slow `sql.begin` of postgres.js may be waiting for a free connection, or for an unresponsive server. Only the
// second wait should time out, because a healthy pool can be busy for minutes. This file tells the two apart.
import { channel } from 'node:diagnostics_channel'
import { isQueued, type PostgresJs } from './postgres-js.js'

/** For each pool, how many of its connections are stuck in a transaction that has had no response. */
const stuckConnectionCounts = new WeakMap<PostgresJs, number>()

/** Version 4 publishes each new transaction here, and sets its `connection` later. */
const transactionStartChannel = channel('tracing:postgres:transaction:start')

export function trackAbandonedTransaction(sql: PostgresJs, finished: Promise<unknown>): void {
  const adjustCount = (change: number) => stuckConnectionCounts.set(sql, (stuckConnectionCounts.get(sql) ?? 0) + change)
  const decrement = () => adjustCount(-1)
  adjustCount(1)
  finished.then(decrement, decrement)
}

/** Calls `sql.begin`. Once stuck connections fill the whole pool, `waitsForPool` is false: none will become free. */
export function beginWithQueueTracking(
  sql: PostgresJs,
  use: Parameters<PostgresJs['begin']>[1],
): { readonly finished: Promise<unknown>; waitsForPool(): boolean } {
  const { options } = sql as PostgresJs & { options?: { max?: number } }
  let isInQueue = () => false
  const waitsForPool = () => isInQueue() && (stuckConnectionCounts.get(sql) ?? 0) < (options?.max ?? 1)

  const onStart = (transaction: unknown): void => {
    isInQueue = () => (transaction as { connection?: unknown }).connection === null
  }
  transactionStartChannel.subscribe(onStart)

  // For version 3, `sql.unsafe` is replaced during the call, to capture the BEGIN statement.
  // Behind a tracer's Proxy, each read of `sql.unsafe` returns a new wrapper. The descriptor has the function itself.
  const originalDescriptor = Object.getOwnPropertyDescriptor(sql, 'unsafe')
  const originalUnsafe: PostgresJs['unsafe'] = originalDescriptor?.value ?? sql.unsafe
  const capturingUnsafe: typeof originalUnsafe = (...values) => {
    const query = originalUnsafe.apply(sql, values)
    isInQueue = () => isQueued(query as object)
    return query
  }
  // Private API of postgres: sql.unsafe (written), to get the statement that `begin` of version 3 sends before it returns.
  Reflect.defineProperty(sql, 'unsafe', {
    value: capturingUnsafe,
    configurable: originalDescriptor?.configurable ?? true,
  })

  try {
    return { finished: sql.begin('', use), waitsForPool }
  } finally {
    if (originalDescriptor === undefined) Reflect.deleteProperty(sql, 'unsafe')
    else Reflect.defineProperty(sql, 'unsafe', originalDescriptor)
    transactionStartChannel.unsubscribe(onStart)
  }
}
