// Replaces a connection that has gone silent, or that leads to a replica after a failover. Such a connection stays
// open, so its database client sees no reason to reconnect. Use this only for connections that Holdfast has opened.
import type { Clock } from '../../core/clock.js'

/** A connection counts as silent if a request gets no response for this long. */
export const SILENCE_MS = 5_000

/** The origin of an error: the right server, a replica, or the database client, which has got no response. */
export type ErrorOrigin = 'server' | 'replica' | 'client'

export interface ReplaceableOptions<Connection> {
  readonly clock: Clock
  /** Opens another connection. If it rejects, the current one stays in use. It must settle in bounded time. */
  open(): Promise<Connection>
  close(connection: Connection): void
  originOf(error: unknown): ErrorOrigin
  onReplaced?(): void
}

export class Replaceable<Connection> {
  /** The connection for the next request. */
  current: Connection
  readonly #options: ReplaceableOptions<Connection>
  /** Replaced connections stay open for a while, because their server may only be slow. */
  readonly #retired = new Set<Connection>()
  /** Counts the attempts to replace the connection. A request from before an attempt causes no further attempt. */
  #attempts = 0
  #responses = 0
  #isOpening = false
  #isClosed = false

  constructor(first: Connection, options: ReplaceableOptions<Connection>) {
    this.current = first
    this.#options = options
  }

  /** Watches a request on the current connection, and returns it. The server may block it for `blockingMs`. */
  watch<Request extends PromiseLike<unknown>>(request: Request, blockingMs = 0): Request {
    const attempts = this.#attempts
    const replace = (): void => void (attempts === this.#attempts && this.#replace())
    let responsesAtFailure: number | undefined
    const timer = this.#after(blockingMs + SILENCE_MS, () => {
      // After a failure in the client, a later response shows that the client has reconnected by itself.
      if (responsesAtFailure === undefined || responsesAtFailure === this.#responses) replace()
    })
    const responded = (): void => {
      timer.cancel()
      this.#responses++
    }
    request.then(responded, (error: unknown) => {
      const origin = this.#options.originOf(error)
      if (origin === 'client') responsesAtFailure = this.#responses
      else responded()
      if (origin === 'replica') replace()
    })
    return request
  }

  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    for (const connection of [this.current, ...this.#retired]) this.#options.close(connection)
    this.#retired.clear()
  }

  async #replace(): Promise<void> {
    if (this.#isOpening || this.#isClosed) return
    this.#isOpening = true
    const next = await this.#options.open().catch(() => undefined) // the failed requests report the outage
    this.#isOpening = false
    this.#attempts++
    if (next === undefined) return
    if (this.#isClosed) return this.#options.close(next)
    const old = this.current
    this.current = next
    this.#retired.add(old)
    this.#after(SILENCE_MS, () => this.#retired.delete(old) && this.#options.close(old))
    this.#options.onReplaced?.()
  }

  #after(delayMs: number, run: () => void): { cancel(): void } {
    const timer = this.#options.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
