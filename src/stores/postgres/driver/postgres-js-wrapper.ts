// Wraps the `tx` of postgres.js, so that it sends nothing once its transaction has ended or lost its connection.
// postgres-js-guard.ts explains why.
import { systemClock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'
import { GUARD, type Guard, isStatement, SAVEPOINT_PREFIX } from './postgres-js-connection.js'

export type Method = (...values: unknown[]) => Promise<unknown>

/** Whether a transaction is guarded, by `guarded` or by `guardInPlace`. */
export const guards: WeakMap<object, Promise<boolean>> = new WeakMap()
const GUARDED = Promise.resolve(true)

/** Settles like `working`. If the signal has aborted by then, it calls `onAborted` and stays pending. */
export async function pendingIfAborted<T>(
  working: Promise<T>,
  signal: AbortSignal,
  onAborted?: () => void,
): Promise<T> {
  // When a connection closes, its statement can fail just before postgres.js reports the close. So after a failure,
  // give the signal a moment to abort.
  await working.catch(() => sleep(systemClock, 0))
  if (!signal.aborted) return working
  onAborted?.()
  return new Promise<never>(() => {})
}

/**
 * Wraps the `tx` of postgres.js, so that its methods, statements and savepoints fail once the signal has aborted. With
 * a `guard`, they count as that transaction's own.
 */
export function guarded<Target extends object>(target: Target, signal: AbortSignal, guard?: Guard): Target {
  const proxy = new Proxy(target, {
    apply(method, self, values) {
      signal.throwIfAborted()
      const result: unknown = Reflect.apply(method as Method, self, values)
      if (isStatement(result)) {
        // Private API of postgres: a statement's handler (written) and reject, to stop one that is awaited later.
        result.handler = new Proxy(result.handler, {
          apply: (send) => (signal.aborted ? result.reject(signal.reason) : send(result)),
        })
        if (guard !== undefined) result.handler[GUARD] = guard
      }
      return result
    },
    get(object, name) {
      const member: unknown = Reflect.get(object, name)
      if (typeof member !== 'function') return member
      return guarded(name === 'savepoint' ? guardedSavepoint(member as Method, signal, guard) : member, signal, guard)
    },
  })
  guards.set(proxy, GUARDED)
  return proxy
}

/**
 * Wraps `tx.savepoint`, which needs the same guards as `begin`: postgres.js gives a savepoint a new `tx`, and sends a
 * ROLLBACK if its callback rejects. The arguments are a tagged template, or an optional name and a callback.
 */
export function guardedSavepoint(savepoint: Method, signal: AbortSignal, guard?: Guard): Method {
  return (...values) =>
    new Promise((resolve, reject) => {
      // Otherwise `intercept` would take this savepoint for one of the connection's next owner.
      signal.throwIfAborted()
      const isTemplate = Array.isArray(values[0])
      const work = async (tx: Method) => {
        const result = isTemplate ? tx(...values) : (values.at(-1) as Method)(tx)
        return Array.isArray(result) ? Promise.all(result) : result
      }
      const use = (tx: Method) =>
        pendingIfAborted(work(guarded(tx, signal, guard)), signal, () => reject(signal.reason))
      const given = isTemplate ? [] : values.slice(0, -1)
      const name = guard === undefined ? given : [[SAVEPOINT_PREFIX, ...given].join('_')]
      savepoint(...name, use).then(resolve, reject)
    })
}
