// This process's view of the keys in a compare-and-set store. It caches the latest snapshot of each record, and tracks
// the last heartbeat (grant or renewal) of each key, from which the lease's expiry is counted.
import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock } from '../../../core/clock.js'
import type { KeyState } from '../../../protocol/protocol.js'
import type { RecordSnapshot } from './backend.js'
import { HeartbeatTracker } from './heartbeat-tracker.js'
import { type ClockReading, toKeyState } from './state.js'

/** With a cached record, a write needs no read before it. */
const KEYS_MAX = 20_000

export class KeyObserver<Snapshot extends RecordSnapshot> {
  readonly #clock: Clock
  readonly #heartbeats: HeartbeatTracker
  readonly #cache = new BoundedMap<Snapshot | null>(KEYS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
    this.#heartbeats = new HeartbeatTracker(clock)
  }

  now(): ClockReading {
    return { monoMs: this.#clock.monoMs(), wallMs: this.#clock.wallMs() }
  }

  /** The cached record, which may be stale. Null if the key had no record, and undefined if nothing is cached. */
  getCached(key: string): Snapshot | null | undefined {
    return this.#cache.get(key)
  }

  remember(key: string, snapshot: Snapshot | null): Snapshot | null {
    this.#cache.set(key, snapshot)
    return snapshot
  }

  invalidate(key: string): void {
    this.#cache.delete(key)
  }

  /** Returns the key's current state. If the record shows a new heartbeat, the countdown of its TTL starts. */
  observe(key: string, snapshot: Snapshot | null): KeyState {
    return toKeyState(key, snapshot, this.#heartbeats, this.now())
  }

  /**
   * Guesses from wall clocks whether the holder has stopped renewing. Without this hint, a caller that tries only once
   * would never wait out a dead holder's TTL. A write time more than a TTL in the future also counts as old.
   *
   * This machine's clock may be wrong, so the server's must agree if it is available. It is read last, because that can
   * cost a request.
   */
  async looksAbandoned(
    key: string,
    snapshot: RecordSnapshot,
    readServerTimeMs: () => Promise<number>,
  ): Promise<boolean> {
    const { record, writtenAtMs } = snapshot
    if (writtenAtMs === undefined || record.keptUntilMs !== undefined) return false
    if (this.#heartbeats.hasHeartbeatWithin(key, record.ttlMs)) return false

    const isOldAt = (wallMs: number): boolean => Math.abs(wallMs - writtenAtMs) > record.ttlMs
    return isOldAt(this.#clock.wallMs()) && isOldAt(await readServerTimeMs())
  }
}
