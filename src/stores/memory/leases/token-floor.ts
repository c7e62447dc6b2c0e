// Lower bounds for the fencing tokens of a memory store. When the process restarts, the store forgets its tokens, but a
// fence in a database remembers the highest token. New tokens must be higher, so they are derived from the time.
import { type Clock, systemClock } from '../../../core/clock.js'

/**
 * The highest value that either function below has returned. A new store starts at least 1,000 above it, so two stores
 * start at different tokens even if they are created in the same millisecond.
 */
let highestFloor = 0

/**
 * The value from which a new store counts its tokens. It is the time in µs, and so exceeds every token of an earlier
 * process. With an injected clock the value is 0, so that a test sees the tokens 1, 2, 3 on every run.
 */
export function reserveInitialTokenFloor(clock: Clock): number {
  if (clock !== systemClock) return 0
  highestFloor = Math.max(highestFloor + 1_000, Math.floor(clock.wallMs() * 1_000))
  return highestFloor
}

/**
 * The lowest token that a grant may have at this moment: the time in µs.
 *
 * Tokens must keep up with the clock because `redisFence` reads a token as a time. It refuses a token that is earlier
 * than the moment at which the fence was set up in Redis. If each grant only added 1 to the previous token, all tokens
 * would stay close to the time at which the store was created. A fence that was set up later would refuse them all.
 */
export function currentTokenFloor(clock: Clock): number {
  if (clock !== systemClock) return 0
  const nowUs = Math.floor(clock.wallMs() * 1_000)
  highestFloor = Math.max(highestFloor, nowUs)
  return nowUs
}
