// During a Redis failover, both the old and the new primary may briefly accept writes. Invalidations sent to the old
// one are lost, which leaves stale entries on the new one.
//
// To detect this, each status request carries the position that this process last saw: the identity of the store's data
// and its last message number. If that came from another primary, the store clears the cache. The application may not
// read anything, so this monitor makes its own status requests (checks):
//
// - Regularly for a while after each invalidation.
// - From then on after each disconnect, because a network partition can last longer.
//
// If the process exits before it reaches the new primary, the entries that it invalidated can stay stale until expiry.
import { isPermanent } from '../../core/errors.js'
import { warn } from '../../core/warnings.js'
import { BackgroundLoop } from '../background-loop.js'
import { type CacheTime, STATUS_REFRESH_MS } from '../time.js'
import { CallTimeouts } from './call-timeouts.js'
import type { CacheBackend, StorePosition, StoreStatus } from './contract.js'

/** These checks span 30 seconds, which is enough: Redis Sentinel demotes a reachable old primary after about 10. */
const CHECKS_AFTER_INVALIDATION = 30_000 / STATUS_REFRESH_MS
const CLEAR_WARNING_THRESHOLD = 10
const CLEAR_WARNING_WINDOW_MS = 60_000
/** After a failover, each busy namespace sends the old position and clears the cache. Clears this close count once. */
const DUPLICATE_CLEAR_WINDOW_MS = 1_000

export class FailoverMonitor {
  readonly #store: CacheBackend
  /** A failed check is simply repeated. Checks have their own `CallTimeouts`, so that a timeout fails no other call. */
  readonly #timeouts: CallTimeouts
  readonly #time: CacheTime
  #lastSeenPosition: StorePosition | undefined
  #loop: BackgroundLoop | undefined
  #checksLeft = 0
  #disconnectCountAtLastCheck = 0
  #isClosed = false
  #hasWarnedOfNoIdentity = false
  #recentClearsAtMs: number[] = []

  constructor(store: CacheBackend, time: CacheTime, timeoutMs: number) {
    this.#store = store
    this.#time = time
    this.#timeouts = new CallTimeouts(time.clock, timeoutMs, store.silenceAdvice)
  }

  async fetchStatus(epochNames: readonly string[]): Promise<StoreStatus> {
    const status = await this.#store.status(epochNames, this.#lastSeenPosition)
    this.#lastSeenPosition = status
    if (status.isAnonymous && !this.#hasWarnedOfNoIdentity) this.#warnOfNoIdentity()
    if (status.hasCleared) this.#recordClearAndWarnIfFrequent()
    return status
  }

  /** Call this before sending an invalidation. */
  startOrExtendChecks(): void {
    this.#checksLeft = CHECKS_AFTER_INVALIDATION
    if (this.#loop !== undefined || this.#isClosed) return

    this.#loop = new BackgroundLoop(this.#time, () => this.#checkIfDue())
    if (this.#lastSeenPosition === undefined) void this.#loop.start()
    else this.#loop.startAfter(STATUS_REFRESH_MS)
  }

  close(): void {
    this.#isClosed = true
    void this.#loop?.stop()
  }

  #warnOfNoIdentity(): void {
    this.#hasWarnedOfNoIdentity = true
    warn(this.#time.clock, {
      code: 'HOLDFAST_CACHE_NO_IDENTITY',
      summary:
        'Redis reports neither run_id nor master_replid in INFO, so the cache is cleared after every disconnect, and cannot detect a restart or a failover without a disconnect',
      nextStep: 'Allow INFO for this user, or clear the namespaces after a restart or a failover',
    })
  }

  #recordClearAndWarnIfFrequent(): void {
    const nowMs = this.#time.now()
    if (this.#recentClearsAtMs.some((atMs) => nowMs - atMs < DUPLICATE_CLEAR_WINDOW_MS)) return
    this.#recentClearsAtMs = [...this.#recentClearsAtMs.filter((atMs) => nowMs - atMs < CLEAR_WARNING_WINDOW_MS), nowMs]
    if (this.#recentClearsAtMs.length < CLEAR_WARNING_THRESHOLD) return

    this.#recentClearsAtMs = []
    warn(this.#time.clock, {
      code: 'HOLDFAST_CACHE_CLEARED_OFTEN',
      summary: `the cache was cleared ${CLEAR_WARNING_THRESHOLD} times within a minute, because Redis seemed to restart or fail over`,
      nextStep: 'Check that all processes reach the same primaries, and that their connections are stable',
    })
  }

  async #checkIfDue(): Promise<number> {
    if (this.#store.isClientClosed) {
      // The timer would keep a dropped cache from being garbage collected. The next invalidation starts a new loop.
      void this.#loop?.stop()
      this.#loop = undefined
      return STATUS_REFRESH_MS
    }

    const { breaks: disconnectCount } = this.#store.link
    if (this.#checksLeft === 0 && disconnectCount === this.#disconnectCountAtLastCheck) return STATUS_REFRESH_MS

    try {
      await this.#timeouts.watch(this.fetchStatus([]))
      this.#checksLeft = Math.max(0, this.#checksLeft - 1)
    } catch (error) {
      // After a transient error, the counters stay unchanged, so that the check is repeated.
      if (!isPermanent(error)) return STATUS_REFRESH_MS
      this.#checksLeft = 0
    }
    this.#disconnectCountAtLastCheck = disconnectCount
    return STATUS_REFRESH_MS
  }
}
