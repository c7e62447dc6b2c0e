// The lower bounds for the tokens of a memory store. A fence can outlive the process, so tokens must be higher after a
// restart.
import { type Clock, systemClock } from '../../../core/clock.js'

/**
 * The highest value that `tokenBeforeFirst` or `leastToken` has returned. A new store starts at least 1,000 above it,
 * even within the same millisecond.
 */
let latest = 0

/**
 * The token before the first grant: the time in µs, which exceeds every token of an earlier process. With an injected
 * clock it is 0, so that a test sees the tokens 1, 2, 3 on every run.
 */
export function tokenBeforeFirst(clock: Clock): number {
  if (clock !== systemClock) return 0
  latest = Math.max(latest + 1_000, Math.floor(clock.wallMs() * 1_000))
  return latest
}

/**
 * The least token of a grant: the time in µs. Tokens must keep up with the time, because a Redis fence reads a token as
 * a time and refuses one that is older than the fence's data.
 */
export function leastToken(clock: Clock): number {
  if (clock !== systemClock) return 0
  const time = Math.floor(clock.wallMs() * 1_000)
  latest = Math.max(latest, time)
  return time
}
