// The warnings of the cache. If the user passed no `onEvent`, events that report a problem are printed as warnings.
import { messageOf } from '../core/causes.js'
import { describeDuration } from '../core/durations.js'
import type { Events } from '../core/events.js'
import type { Trouble } from '../core/warnings.js'
import { keyInMessage } from './names.js'
import type { CacheEvent } from './types.js'

export function report(events: Events<CacheEvent>, event: CacheEvent): void {
  const trouble = troubleOf(event)
  if (trouble === undefined) events.emit(event)
  else events.report(event, { ...trouble, cause: 'cause' in event ? event.cause : undefined })
}

/** Builds the warning for a mistake in a namespace's options or loader. Reads still work despite such a mistake. */
export const mistake = (namespace: string, summary: string, nextStep: string): Trouble => ({
  code: 'HOLDFAST_CACHE_MISTAKE',
  key: namespace,
  summary,
  nextStep,
})

function troubleOf(event: CacheEvent): Trouble | undefined {
  switch (event.type) {
    case 'store-down':
      return {
        code: 'HOLDFAST_CACHE_DOWN',
        key: messageOf(event.cause),
        summary: "the cache's store is down, so reads go to the database",
        nextStep: 'Check Redis and the settings of its client. The cache keeps trying',
      }
    case 'store-full':
      return {
        code: 'HOLDFAST_CACHE_FULL',
        summary: 'the cache stores no new entries',
        nextStep: 'Raise maxmemory, or lower ttlMs',
      }
    case 'invalidation-delayed':
      return {
        code: 'HOLDFAST_INVALIDATION_DELAYED',
        key: event.namespace,
        summary: `an invalidation of ${event.namespace ? `"${event.namespace}"` : 'a tag'} is delayed, so other processes can read the old value`,
        nextStep: 'Keep this process running until Redis is back, or await cache.close()',
      }
    case 'invalidations-lost':
      return {
        code: 'HOLDFAST_INVALIDATIONS_LOST',
        summary: `the cache was closed with ${event.count} of its invalidations undelivered`,
        nextStep: 'Clear the namespaces that this process wrote to, or old values stay until their ttl ends',
      }
    case 'load-failed':
      return {
        code: 'HOLDFAST_LOAD_FAILED',
        key: event.namespace,
        summary: `loading ${keyInMessage(event.key)} of "${event.namespace}" failed, and no caller got the error`,
        nextStep: 'Check the loader and its database',
      }
    case 'not-cacheable':
      return {
        code: 'HOLDFAST_NOT_CACHEABLE',
        key: event.namespace,
        summary: `every read of ${keyInMessage(event.key)} of "${event.namespace}" goes to the database`,
        nextStep: 'Change the loader or the option that the cause names',
      }
    case 'stale-entry':
      return {
        code: 'HOLDFAST_STALE_ENTRY',
        key: event.namespace,
        summary: `the entry ${keyInMessage(event.key)} of "${event.namespace}", at most ${describeDuration(event.ageMs)} old, differed from the database and was invalidated`,
        nextStep: 'Look for a write that does not invalidate this key',
      }
    default:
      return undefined
  }
}
