// Keeps proxies from answering out of a cache. A proxy may cache the answer to a statement by its text and parameters.
// So each call gets a unique last parameter. The text stays the same, so the prepared statement can be reused.
import { systemRandom } from '../../../core/random.js'

/** How many calls share one random string, because generating a string is slow. Each call appends a counter. */
const CALLS_PER_PREFIX = 64

let randomPrefix = ''
let remainingCalls = 0

export function withCacheBuster<Value>(values: readonly Value[]): (Value | string)[] {
  if (remainingCalls === 0) {
    randomPrefix = systemRandom.claim()
    remainingCalls = CALLS_PER_PREFIX
  }
  return [...values, `${randomPrefix}.${remainingCalls--}`]
}
