// Replaces a connection that has gone silent, or that leads to a replica after a failover. Such a connection stays
// open, so its database client sees no reason to reconnect. Use this only for connections that Holdfast has opened.
import type { Clock } from '../../core/clock.js'

/** A connection counts as silent if a request gets no response for this long. */
export const SILENCE_MS = 5_000

/**
 * How long a new connection may take to respond for the first time. It can be slow for good reasons: ioredis waits 10
 * seconds for each dead sentinel.
 */
export const FIRST_RESPONSE_MS = 60_000

/** The origin of an error: the right server, a replica, or the database client, which has got no response. */
export type ErrorOrigin = 'server' | 'replica' | 'client'

export interface ReplaceableOptions<Connection> {
  readonly clock: Clock
  /** Opens another connection. If it rejects, the current one stays in use. It must settle in bounded time. */
  open(): Promise<Connection>
  /** Resolves when the server has responded on a new connection. Until then, the current one stays in use. */
  probe(connection: Connection): Promise<unknown>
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
  /** New connections that have not responded yet. The first to respond replaces the current one. */
  readonly #candidates = new Set<Connection>()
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
    this.#dropCandidates()
  }

  async #replace(): Promise<void> {
    if (this.#isOpening || this.#isClosed) return
    this.#isOpening = true
    const next = await this.#options.open().catch(() => undefined) // the failed requests report the outage
    if (next !== undefined) {
      // A connection may be slow to open, or may lead to a dead host. So it keeps trying while further attempts begin.
      await new Promise<void>((resolve) => {
        const timer = this.#after(SILENCE_MS, resolve)
        void this.#try(next)
          .then(resolve)
          .finally(() => timer.cancel())
      })
    }
    this.#isOpening = false
    this.#attempts++
  }

  async #try(candidate: Connection): Promise<void> {
    if (this.#isClosed) return this.#options.close(candidate)
    this.#candidates.add(candidate)
    const timer = this.#after(FIRST_RESPONSE_MS, () => this.#drop(candidate))
    try {
      await this.#options.probe(candidate)
    } catch {
      return this.#drop(candidate)
    } finally {
      timer.cancel()
    }
    if (this.#candidates.delete(candidate)) this.#switchTo(candidate)
  }

  #drop(candidate: Connection): void {
    if (this.#candidates.delete(candidate)) this.#options.close(candidate)
  }

  #dropCandidates(): void {
    for (const candidate of this.#candidates) this.#drop(candidate)
  }

  #switchTo(next: Connection): void {
    this.#dropCandidates()
    this.#attempts++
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
