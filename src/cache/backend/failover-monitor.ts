// Helps the store detect invalidations that were lost in a failover. For a short time, both the old and the new primary
// may accept writes. Invalidations that a process sends to the old primary are then lost, and the new primary does not
// know of them.
//
// So each process remembers the store's position (the identity of its data and its last message number), and sends that
// position with its next status request. If the position came from another primary, the store clears the cache. This
// works only if the process makes such a request. After an invalidation, the process therefore keeps requesting the
// status for a while, even if the application reads nothing. A network split can last longer, so from then on the
// process also requests the status after each broken connection, until the cache or its client is closed. If
// the process exits before it reaches the new primary, the entries that it invalidated can stay stale until expiry.
import { isPermanent } from '../../core/errors.js'
import { warn } from '../../core/warnings.js'
import { BackgroundLoop } from '../background-loop.js'
import { type CacheTime, STATUS_REFRESH_MS } from '../time.js'
import type { CacheBackend, StorePosition, StoreStatus } from './contract.js'
import { TimeoutWatchdog } from './watchdog.js'

/**
 * How many times the status is requested after an invalidation. Together, these requests span 30 seconds. Redis
 * Sentinel demotes a reachable old primary after about 10 seconds, so 30 seconds are enough.
 */
const CHECKS = 30_000 / STATUS_REFRESH_MS
/** `CLEARS_MAX` clears within `CLEARS_MS` are reported. */
const CLEARS_MAX = 10
const CLEARS_MS = 60_000
/** After a failover, each busy namespace sends the old position and clears the cache. Clears this close count once. */
const SAME_CLEAR_MS = 1_000

export class FailoverMonitor {
  readonly #store: CacheBackend
  /** A failed check is simply repeated. Checks have their own watchdog, so that their timeouts fail no other call. */
  readonly #watchdog: TimeoutWatchdog
  readonly #time: CacheTime
  #seen: StorePosition | undefined
  #loop: BackgroundLoop | undefined
  #checksLeft = 0
  /** The client's count of broken connections when the last finished check began. */
  #checkedBreaks = 0
  #closed = false
  #wasAnonymous = false
  #clearedAtMs: number[] = []

  constructor(store: CacheBackend, time: CacheTime, timeoutMs: number) {
    this.#store = store
    this.#time = time
    this.#watchdog = new TimeoutWatchdog(time.clock, timeoutMs, store.silenceAdvice)
  }

  async fetchStatus(epochNames: readonly string[]): Promise<StoreStatus> {
    const status = await this.#store.status(epochNames, this.#seen)
    this.#seen = status
    if (status.isAnonymous && !this.#wasAnonymous) this.#warnOfAnonymity()
    if (status.hasCleared) this.#countClear()
    return status
  }

  /** Starts or extends the period of status checks. Call this method before sending an invalidation. */
  startOrExtendChecks(): void {
    this.#checksLeft = CHECKS
    if (this.#loop !== undefined || this.#closed) return
    this.#loop = new BackgroundLoop(this.#time, () => this.#check())
    if (this.#seen === undefined) void this.#loop.start()
    else this.#loop.startAfter(STATUS_REFRESH_MS)
  }

  close(): void {
    this.#closed = true
    void this.#loop?.stop()
  }

  #warnOfAnonymity(): void {
    this.#wasAnonymous = true
    warn(this.#time.clock, {
      code: 'HOLDFAST_CACHE_NO_IDENTITY',
      summary:
        'Redis reports neither run_id nor master_replid in INFO, so the cache is cleared after every disconnect, and cannot detect a restart or a failover without a disconnect',
      nextStep: 'Allow INFO for this user, or clear the namespaces after a restart or a failover',
    })
  }

  #countClear(): void {
    const nowMs = this.#time.now()
    if (this.#clearedAtMs.some((atMs) => nowMs - atMs < SAME_CLEAR_MS)) return
    this.#clearedAtMs = [...this.#clearedAtMs.filter((atMs) => nowMs - atMs < CLEARS_MS), nowMs]
    if (this.#clearedAtMs.length < CLEARS_MAX) return
    this.#clearedAtMs = []
    warn(this.#time.clock, {
      code: 'HOLDFAST_CACHE_CLEARED_OFTEN',
      summary: `the cache was cleared ${CLEARS_MAX} times within a minute, because Redis seemed to restart or fail over`,
      nextStep: 'Check that all processes reach the same primaries, and that their connections are stable',
    })
  }

  async #check(): Promise<number> {
    if (this.#store.isClientClosed) {
      // The timer would keep a cache in memory that the application has dropped. The next invalidation starts a new loop.
      void this.#loop?.stop()
      this.#loop = undefined
      return STATUS_REFRESH_MS
    }
    const { breaks } = this.#store.link
    if (this.#checksLeft === 0 && breaks === this.#checkedBreaks) return STATUS_REFRESH_MS
    try {
      await this.#watchdog.watch(this.fetchStatus([]))
      this.#checksLeft = Math.max(0, this.#checksLeft - 1)
    } catch (error) {
      if (!isPermanent(error)) return STATUS_REFRESH_MS
      this.#checksLeft = 0
    }
    this.#checkedBreaks = breaks
    return STATUS_REFRESH_MS
  }
}
