// A `cache.follow` handler may read a column that its row does not have, such as the ORM's `userId` for `user_id`. It
// gets undefined, and invalidates the wrong key or none. This file detects such reads. It only warns, because a handler
// may try two names during a migration.
import { isProxy } from 'node:util/types'
import type { Clock } from '../../core/clock.js'
import { INSPECT_SYMBOL } from '../../core/inspect-symbol.js'
import { isPlainObject } from '../../core/options.js'
import { warn } from '../../core/warnings.js'
import { buildMistakeWarning } from '../warnings.js'
import type { ChangedRow, ChangeHandlers } from './types.js'

type Handler = ChangeHandlers[string]

/** `await` and `JSON.stringify` look for these properties on every object. */
const PROBED_BY_JAVASCRIPT: readonly string[] = ['then', 'toJSON']

/**
 * Wraps a handler, so that each unknown column is reported once. A read of a missing property reaches the row's
 * prototype, which is a proxy while the handler runs. `structuredClone` would reject a proxy of the row itself.
 */
export function withUnknownColumnWarnings(clock: Clock, table: string, handler: Handler): Handler {
  const ignoredOrReported = new Set(PROBED_BY_JAVASCRIPT)
  return async (row) => {
    const prototype: object | null = Object.getPrototypeOf(row)
    // If the prototype is already a proxy, another follower is handling the same row, and will restore it.
    if (!isPlainObject(row) || isProxy(prototype)) return handler(row)

    let isHandlerRunning = true
    const get = (inherited: object, name: string | symbol, receiver: ChangedRow): unknown => {
      if (name === INSPECT_SYMBOL) return () => ({ ...receiver })
      if (isHandlerRunning && typeof name === 'string' && !(name in row) && !ignoredOrReported.has(name)) {
        ignoredOrReported.add(name)
        warnOfUnknownColumn(clock, table, name, Object.keys(row))
      }
      return Reflect.get(inherited, name, receiver)
    }

    // `Reflect` leaves a frozen row as it is, without an error.
    Reflect.setPrototypeOf(row, new Proxy(prototype ?? Object.create(null), { get }))
    try {
      return await handler(row)
    } finally {
      isHandlerRunning = false
      Reflect.setPrototypeOf(row, prototype)
    }
  }
}

function warnOfUnknownColumn(clock: Clock, table: string, name: string, columns: readonly string[]): void {
  const summary = `the follow handler for ${table} reads ${name}, which is not a column of the row, so entries may stay stale`
  const nextStep = `Use the database's column names (${columns.join(', ')}), or test for an optional column with the in operator`
  warn(clock, buildMistakeWarning(`${table}.${name}`, summary, nextStep))
}
