// The errors that only the cache throws.
import { HoldfastError, registerError } from '../core/errors.js'
import { describeCacheKey, describeValuePath } from './names.js'
import type { CacheKey } from './types.js'

// The advice in a `LoadTimeoutError`, by where the load spent its time.
const ADVICE = {
  loader:
    'check that the database responds and that the loader does not read its own key from the cache, or raise loadTimeoutMs',
  transaction:
    'it ran inside a transaction, so the connection pool is probably exhausted. ' +
    "Pass get() a loader that uses the transaction's client, or set hitsInTransactions: true on the namespace",
  queue: 'it waited behind other loads (maxFallbackLoads). Check Redis and the database, or raise maxFallbackLoads',
}

/** A load took longer than `loadTimeoutMs`. With `loadMany`, `key` is the first of its keys. */
export class LoadTimeoutError extends HoldfastError {
  readonly namespace: string
  readonly key: CacheKey

  constructor(namespace: string, key: CacheKey, timeoutMs: number, where: keyof typeof ADVICE = 'loader') {
    const advice = ADVICE[where]
    super(
      'LOAD_TIMEOUT',
      `loading ${describeCacheKey(key)} of "${namespace}" took longer than ${timeoutMs} ms: ${advice}`,
    )
    this.namespace = namespace
    this.key = key
  }
}

/**
 * A value cannot be encoded without loss. `path` names the offending part, such as `.price`. It is empty for the whole
 * value.
 */
export class NotCacheableError extends HoldfastError {
  readonly path: string

  constructor(path: string, reason: string, options?: { cause?: unknown }) {
    super('NOT_CACHEABLE', `value${describeValuePath(path)} cannot be cached: ${reason}`, options)
    this.path = path
  }
}

registerError(LoadTimeoutError, 'LOAD_TIMEOUT')
registerError(NotCacheableError, 'NOT_CACHEABLE')
