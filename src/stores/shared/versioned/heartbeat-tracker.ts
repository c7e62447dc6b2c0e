// Remembers when this process first saw the latest heartbeat of each key, by the process's monotonic clock. A heartbeat
// is a write that grants or renews a lease. The process counts a lease as expired one TTL after it first saw the
// heartbeat. So a process that has just started waits a whole TTL, even if the holder died long ago.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock } from '../../../core/clock.js'

/** Evicting a key is safe: its TTL is then counted from the next read. */
const KEYS_MAX = 20_000

interface KeyObservation {
  /** An opaque value that changes with every heartbeat. */
  readonly beat: string
  readonly firstSeenAtMs: number
  readonly lastReadAtMs: number
  /** The time of the last read that still showed an earlier heartbeat. `beat` was written after this time. */
  readonly writtenAfterMs: number
  /** When each withdrawn claim (a cancelled request for the lease) was first seen. */
  readonly endedSeenAtMs: Map<string, number>
}

export class HeartbeatTracker {
  readonly #clock: Clock
  readonly #observations = new BoundedMap<KeyObservation>(KEYS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  hasHeartbeatWithin(key: string, ms: number): boolean {
    return this.#clock.monoMs() - (this.#observations.get(key)?.writtenAfterMs ?? Number.NEGATIVE_INFINITY) <= ms
  }

  observe(key: string, beat: string, ended: readonly { readonly claim: string }[]): KeyObservation {
    const previous = this.#observations.get(key)
    const nowMs = this.#clock.monoMs()

    const endedSeenAtMs = new Map<string, number>()
    for (const { claim } of ended) endedSeenAtMs.set(claim, previous?.endedSeenAtMs.get(claim) ?? nowMs)

    const writtenAfterMs =
      (previous?.beat === beat ? previous.writtenAfterMs : previous?.lastReadAtMs) ?? Number.NEGATIVE_INFINITY
    const firstSeenAtMs = previous?.beat === beat ? previous.firstSeenAtMs : nowMs
    const observation = { beat, firstSeenAtMs, lastReadAtMs: nowMs, writtenAfterMs, endedSeenAtMs }
    this.#observations.set(key, observation)
    return observation
  }
}
