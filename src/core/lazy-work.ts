// A generator, a stream or an observable does its work when it is read. If the application's function returns one, that
// work would run after the lease has ended. Inside a promise it is accepted, because it may hold data that was read
// under the lease.
import { InvalidArgumentError } from './errors.js'

const RULE =
  'must not be a generator, a stream or an observable, which would run after work has returned: await its end inside an async function'

/** Checks what a function has returned, before it is awaited. */
export function refuseLazyResult<T>(result: T): T {
  if (typeof result !== 'object' || result === null) return result
  const isThenable = typeof (result as { then?: unknown }).then === 'function'
  if (!isThenable && isLazy(result)) throw new InvalidArgumentError('the result of work', result, RULE)
  return result
}

function isLazy(result: object): boolean {
  // `in` comes first, because some proxies throw when an unknown property is read, and others invent a method.
  const has = (...names: PropertyKey[]): boolean =>
    names.every((name) => name in result && typeof Reflect.get(result, name) === 'function')

  // `source.pipe(target)` returns its target, which then has this listener. `res.json()` and winston's `logger.info()`
  // return a writable stream too, but nothing is piped into it.
  if (has('write', 'listenerCount')) return (result as WritableEmitter).listenerCount('unpipe') > 0
  return has(Symbol.asyncIterator) || has('next', 'throw') || has('subscribe', 'pipe')
}

interface WritableEmitter {
  listenerCount(event: string): number
}
