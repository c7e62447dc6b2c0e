// Wakes a waiter when a write frees the key. Expiry causes no write, so a timer also wakes the waiter one ttl after
// the holder's last heartbeat.
import type { Clock, Timer } from '../../../core/clock.js'
import { Watcher } from '../watches/watcher.js'

/** The state of a key for one waiter. */
export interface KeyAvailability {
  readonly mayBeFree: boolean
  /** The holder's remaining time in ms, as observed by this process. */
  readonly leftMs: number
}

export interface KeyWatchOptions<Read> {
  readonly clock: Clock
  readonly claim: string
  /** Ends the watch. */
  readonly signal: AbortSignal
  /**
   * Yields the record when the watch starts and after each write. The value undefined means that the record may have
   * changed, and has to be fetched with `read`.
   */
  records(signal: AbortSignal): AsyncIterable<Read | null | undefined> | Iterable<never>
  read(): Promise<Read | null>
  availabilityOf(read: Read | null): KeyAvailability
}

/** Yields wake-ups until the signal aborts. Pending wake-ups are merged. Throws if the backend's watch fails. */
export async function* watchForWakeUps<Read>(parts: KeyWatchOptions<Read>): AsyncGenerator<void> {
  const { clock, claim, signal, records, read, availabilityOf } = parts
  if (signal.aborted) return
  const ending = new AbortController()
  let timer: Timer | undefined
  const watcher = new Watcher(claim, signal, () => {
    ending.abort()
    timer?.cancel()
  })

  function onRecord(record: Read | null): void {
    if (ending.signal.aborted) return
    timer?.cancel()
    timer = undefined
    const { mayBeFree, leftMs } = availabilityOf(record)
    if (mayBeFree) {
      watcher.wake()
      return
    }
    // When the timer fires, the key may still be held, because the watch may have missed a renewal. That is harmless:
    // the woken waiter reads the record before it takes the key.
    timer = clock.setTimer(leftMs, () => watcher.wake())
    timer.keepAlive(false)
  }

  async function listen(): Promise<never> {
    for await (const record of records(ending.signal)) onRecord(record === undefined ? await read() : record)
    throw new Error('the watch was closed unexpectedly: if this recurs, check the server and any proxy')
  }

  listen().catch((error) => watcher.fail(error)) // A watcher that has ended ignores the error.
  try {
    yield* watcher
  } catch (error) {
    if (!signal.aborted) throw error
  }
}
