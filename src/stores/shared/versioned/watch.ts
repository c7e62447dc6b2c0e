// Wakes a waiter when a write frees the key. Expiry causes no write, so a timer also wakes it when the holder has sent
// no heartbeat for its ttl.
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
  /** Yields the record when the watch starts and after each write. Undefined means that it must be read. */
  seen(signal: AbortSignal): AsyncIterable<Read | null | undefined> | Iterable<never>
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

  /** Yields wake-ups until the signal aborts, merging unconsumed ones. Throws if the backend's watch fails. */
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
    const { seen, read } = this.#parts
    try {
      for await (const one of seen(this.#ending.signal)) this.#onRecord(one === undefined ? await read() : one)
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
    // The timer must not evaluate this record again: the holder may have renewed without an event arriving here.
    this.#timer = clock.setTimer(leftMs, () => this.#wakeUp())
    this.#timer.keepAlive(false)
  }

  #wakeUp(): void {
    this.#pending = true
    this.#wake?.()
  }
}
