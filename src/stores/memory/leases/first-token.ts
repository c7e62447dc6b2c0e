// The least tokens of a memory store. A fence can outlive the process, so tokens must be higher after a restart.
import { type Clock, systemClock } from '../../../core/clock.js'

/** The latest start or time that a store of this process has used. Stores created in the same millisecond start 1,000 apart. */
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

/** The least token of a grant: the time in µs, since a Redis fence refuses tokens that are older than its data. */
export function leastToken(clock: Clock): number {
  if (clock !== systemClock) return 0
  const time = Math.floor(clock.wallMs() * 1_000)
  latest = Math.max(latest, time)
  return time
}
