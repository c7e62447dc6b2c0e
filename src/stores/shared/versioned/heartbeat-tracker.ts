// Remembers when this process first saw the latest heartbeat of each key, by the process's monotonic clock. A heartbeat
// is a write that grants or renews a lease. The process counts a lease as expired one ttl after it first saw the
// heartbeat. So a process that has just started waits a whole ttl, even if the holder died long ago.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock } from '../../../core/clock.js'

/** Evicting a key is safe: its ttl is then counted from the next read. */
const KEYS_MAX = 20_000

interface FirstSeen {
  readonly beat: string
  readonly sinceMs: number
  /** When the record was last read. */
  readonly readMs: number
  /** The time of the last read that still showed an earlier heartbeat. `beat` was written after this time. */
  readonly afterMs: number
  /** When each withdrawn claim was first seen. */
  readonly ended: Map<string, number>
}

export class HeartbeatTracker {
  readonly #clock: Clock
  readonly #keys = new BoundedMap<FirstSeen>(KEYS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Whether this process has seen the key's heartbeat change within the last `ms`. */
  hasHeartbeatWithin(key: string, ms: number): boolean {
    return this.#clock.monoMs() - (this.#keys.get(key)?.afterMs ?? Number.NEGATIVE_INFINITY) <= ms
  }

  /** Takes a record that was just read, and returns when its heartbeat and withdrawn claims were first seen. */
  observe(key: string, beat: string, ended: readonly { readonly claim: string }[]): FirstSeen {
    const known = this.#keys.get(key)
    const nowMs = this.#clock.monoMs()
    const seen = new Map<string, number>()
    for (const { claim } of ended) seen.set(claim, known?.ended.get(claim) ?? nowMs)
    const afterMs = (known?.beat === beat ? known.afterMs : known?.readMs) ?? Number.NEGATIVE_INFINITY
    const sinceMs = known?.beat === beat ? known.sinceMs : nowMs
    const firstSeen = { beat, sinceMs, readMs: nowMs, afterMs, ended: seen }
    this.#keys.set(key, firstSeen)
    return firstSeen
  }
}
