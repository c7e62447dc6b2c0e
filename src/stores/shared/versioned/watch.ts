// Wakes a waiter when a write frees the key. Expiry causes no write, so a timer also wakes the waiter one ttl after
// the holder's last heartbeat.
import type { Clock, Timer } from '../../../core/clock.js'

/** The state of a key for one waiter. */
export interface Availability {
  readonly mayBeFree: boolean
  /** The holder's remaining time in ms, as observed by this process. */
  readonly leftMs: number
}

export interface WatchParts<Read> {
  readonly clock: Clock
  /** Ends the watch. */
  readonly signal: AbortSignal
  /**
   * Yields the record when the watch starts and after each write. If it yields undefined, the record is fetched with
   * `read`.
   */
  records(signal: AbortSignal): AsyncIterable<Read | null | undefined> | Iterable<never>
  read(): Promise<Read | null>
  availabilityOf(read: Read | null): Availability
}

export class Watch<Read> {
  readonly #parts: WatchParts<Read>
  readonly #ending = new AbortController()
  #pending = false
  #failed: { error: unknown } | undefined
  #wake: (() => void) | undefined
  #timer: Timer | undefined

  constructor(parts: WatchParts<Read>) {
    this.#parts = parts
  }

  /** Yields wake-ups until the signal aborts. Pending wake-ups are merged. Throws if the backend's watch fails. */
  async *wakeUps(): AsyncGenerator<void> {
    const { signal } = this.#parts
    if (signal.aborted) return
    const end = () => {
      this.#ending.abort()
      this.#wake?.()
    }
    signal.addEventListener('abort', end)
    void this.#listen()
    try {
      while (!signal.aborted) {
        if (this.#failed !== undefined) throw this.#failed.error
        if (this.#pending) {
          this.#pending = false
          yield
          continue
        }
        await new Promise<void>((resolve) => {
          this.#wake = resolve
        })
      }
    } finally {
      signal.removeEventListener('abort', end)
      this.#ending.abort()
      this.#timer?.cancel()
    }
  }

  async #listen(): Promise<void> {
    const { records, read } = this.#parts
    try {
      for await (const record of records(this.#ending.signal))
        this.#onRecord(record === undefined ? await read() : record)
      if (!this.#ending.signal.aborted) throw new Error('the watch has ended by itself')
    } catch (error) {
      if (this.#ending.signal.aborted) return
      this.#failed = { error }
      this.#wake?.()
    }
  }

  #onRecord(read: Read | null): void {
    if (this.#ending.signal.aborted) return
    const { clock, availabilityOf } = this.#parts
    this.#timer?.cancel()
    this.#timer = undefined
    const { mayBeFree, leftMs } = availabilityOf(read)
    if (mayBeFree) {
      this.#wakeUp()
      return
    }
    // The timer only wakes the waiter, which then reads the record: the watch may have missed a renewal.
    this.#timer = clock.setTimer(leftMs, () => this.#wakeUp())
    this.#timer.keepAlive(false)
  }

  #wakeUp(): void {
    this.#pending = true
    this.#wake?.()
  }
}
