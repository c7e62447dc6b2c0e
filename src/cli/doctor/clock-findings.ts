// Rates a server's clock and its round-trip time.
import { roughDuration } from '../text.js'
import type { ClockReading } from './clock.js'
import { type Finding, finding, note, warning } from './finding.js'

/** Clocks that NTP synchronizes differ by much less than this. */
const APART_MS = 1_000

/**
 * The ttl should be at least this many round trips. A call to the store gets at most an eighth of the ttl before it
 * times out. The factor 4 allows for calls that are slower than the measured ones.
 */
const TTL_PER_ROUND_TRIP = 8 * 4

/** The shortest ttl that `holdfast run` accepts, and its default ttl. */
const [SHORTEST_MS, USUAL_MS] = [3_000, 30_000]

export function clockFinding({ offsetMs, errorMs }: ClockReading): Finding {
  const shown = `${Math.abs(offsetMs).toFixed(1)} ms ${offsetMs < 0 ? 'behind' : 'ahead of'} this machine (±${errorMs.toFixed(1)} ms)`
  const advice =
    "a sudden correction of the server's clock can expire leases early, and new tokens are based on that clock: use NTP on all machines"
  return finding('clock', shown, ['A2', 'G2'], Math.abs(offsetMs) - errorMs > APART_MS && warning(advice))
}

export function roundTripFinding({ roundTripsMs }: ClockReading): Finding {
  const median = roundTripsMs[Math.floor(roundTripsMs.length / 2)] ?? 0
  const slowest = roundTripsMs.at(-1) ?? 0
  const ttlMs = Math.max(100, slowest * TTL_PER_ROUND_TRIP)
  const read = `median ${median.toFixed(1)} ms, max ${slowest.toFixed(1)} ms`
  const advice = `calls time out after an eighth of the TTL: use a TTL of ${roughDuration(ttlMs)} or more`
  return finding('round trip', read, ['G5'], ttlMs > USUAL_MS && warning(advice), ttlMs > SHORTEST_MS && note(advice))
}
