// Tells a caller that is waiting for a lease when to try again. A release is a write, which the backend's watch
// reports. Expiry causes no write, so a timer also wakes the waiter one TTL after the last grant or renewal.
import type { Clock, Timer } from '../../../core/clock.js'
import { Watcher } from '../watches/watcher.js'

export interface KeyAvailability {
  readonly mayBeFree: boolean
  /** The holder's remaining time in ms, as observed by this process. */
  readonly remainingMs: number
}

export interface KeyWatchOptions<Snapshot> {
  readonly clock: Clock
  readonly claim: string
  readonly signal: AbortSignal
  /**
   * Yields the record when the watch starts and after each write. The value undefined means that the record may have
   * changed, and has to be fetched with `read`.
   */
  watchRecord(signal: AbortSignal): AsyncIterable<Snapshot | null | undefined> | Iterable<never>
  read(): Promise<Snapshot | null>
  availabilityOf(snapshot: Snapshot | null): KeyAvailability
}

/** Yields wake-ups until the signal aborts. Pending wake-ups are merged. Throws if the backend's watch fails. */
export async function* watchForWakeUps<Snapshot>(options: KeyWatchOptions<Snapshot>): AsyncGenerator<void> {
  const { clock, claim, signal, watchRecord, read, availabilityOf } = options
  if (signal.aborted) return

  const stopWatch = new AbortController()
  let expiryTimer: Timer | undefined
  const watcher = new Watcher(claim, signal, () => {
    stopWatch.abort()
    expiryTimer?.cancel()
  })

  function onSnapshot(snapshot: Snapshot | null): void {
    if (stopWatch.signal.aborted) return
    expiryTimer?.cancel()
    expiryTimer = undefined

    const { mayBeFree, remainingMs } = availabilityOf(snapshot)
    if (mayBeFree) {
      watcher.wake()
      return
    }

    // When the timer fires, the key may still be held, because the watch may have missed a renewal. That is harmless:
    // the woken waiter reads the record before it takes the key.
    expiryTimer = clock.setTimer(remainingMs, () => watcher.wake())
    expiryTimer.keepAlive(false)
  }

  async function listen(): Promise<never> {
    for await (const snapshot of watchRecord(stopWatch.signal))
      onSnapshot(snapshot === undefined ? await read() : snapshot)
    throw new Error('the watch was closed unexpectedly: if this recurs, check the server and any proxy')
  }

  listen().catch((error) => watcher.fail(error)) // A watcher that has ended ignores the error.
  try {
    yield* watcher
  } catch (error) {
    if (!signal.aborted) throw error
  }
}
