// Rates a server's clock and its round-trip time.
import { roughDuration } from '../text.js'
import type { ClockReading } from './clock.js'
import { type Finding, finding, note, warning } from './finding.js'

/** Clocks that NTP synchronizes differ by much less than this. */
const OFFSET_MS_MAX = 1_000

/**
 * The ttl should be at least this many round trips. A call to the store gets at most an eighth of the ttl before it
 * times out. The factor 4 allows for calls that are slower than the measured ones.
 */
const TTL_PER_ROUND_TRIP = 8 * 4

/** The shortest ttl that `holdfast run` accepts, and its default ttl. */
const [TTL_MS_MIN, DEFAULT_TTL_MS] = [3_000, 30_000]

export function clockFinding({ offsetMs, errorMs }: ClockReading): Finding {
  const value = `${Math.abs(offsetMs).toFixed(1)} ms ${offsetMs < 0 ? 'behind' : 'ahead of'} this machine (±${errorMs.toFixed(1)} ms)`
  const advice =
    "a sudden correction of the server's clock can expire leases early, and new tokens are based on that clock: use NTP on all machines"
  return finding('clock', value, ['A2', 'G2'], Math.abs(offsetMs) - errorMs > OFFSET_MS_MAX && warning(advice))
}

export function roundTripFinding({ roundTripsMs }: ClockReading): Finding {
  const medianMs = roundTripsMs[Math.floor(roundTripsMs.length / 2)] ?? 0
  const slowestMs = roundTripsMs.at(-1) ?? 0
  const advisedTtlMs = Math.max(100, slowestMs * TTL_PER_ROUND_TRIP)
  const value = `median ${medianMs.toFixed(1)} ms, max ${slowestMs.toFixed(1)} ms`
  const advice = `calls time out after an eighth of the TTL: use a TTL of ${roughDuration(advisedTtlMs)} or more`
  return finding(
    'round trip',
    value,
    ['G5'],
    advisedTtlMs > DEFAULT_TTL_MS && warning(advice),
    advisedTtlMs > TTL_MS_MIN && note(advice),
  )
}
