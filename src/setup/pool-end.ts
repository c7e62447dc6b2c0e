// Ends the pools of an SQL setup within a time limit. A driver's own `end` waits for every running query, even one of
// a job that has been abandoned, and leaves a socket open until the server closes it, which a dead host never does.
import type { Clock } from '../core/clock.js'
import { deferred } from '../core/deferred.js'
import { StoreError } from '../core/errors.js'
import { waitAtMost } from '../core/time-limit.js'
import { closeInOrder } from './close.js'

/** The wait for connections whose work has no owner any more. */
const ABANDONED_WAIT_MS = 2_000
/** The wait for the application's own queries, unless `drainMs` is longer. */
const QUERIES_WAIT_MS = 30_000

/** What is known once `leases.close()` has settled. */
export interface Closing {
  readonly clock: Clock
  readonly drainMs: number | undefined
  /** Whether a job was still running after `drainMs`. */
  readonly hasAbandonedWork: boolean
}

/** The socket of a connection. That of Workers has no `unref`, and pg-native has none at all. */
export interface Socket {
  once(event: 'close', listener: () => void): unknown
  readonly destroyed: boolean
  destroy(): unknown
  unref?(): unknown
}

interface Pool {
  end(callback?: (error?: unknown) => void): Promise<void>
}

/** Keeps a pool's open sockets, including those of connections that the pool has already dropped. */
export class PoolEnd {
  readonly #sockets = new Set<Socket>()
  readonly #givenUp = deferred()
  readonly #end: () => Promise<void>
  readonly #listSockets: () => readonly (Socket | undefined)[]

  /** `listSockets` returns those of the pool's current connections, including any that are still connecting. */
  constructor(pool: Pool, listSockets: () => readonly (Socket | undefined)[]) {
    this.#listSockets = listSockets

    // A driver can reject a second `end`, but the application or its ORM may end the pool too, at any time.
    const end = pool.end.bind(pool)
    this.#end = closeInOrder([() => Promise.race([end(), this.#givenUp.promise])]).close
    pool.end = (callback) => this.#end().then(callback, callback)
  }

  /** Call this for each new connection. */
  trackSockets(): void {
    for (const socket of this.#listSockets()) {
      if (socket === undefined || socket.destroyed || this.#sockets.has(socket)) continue
      this.#sockets.add(socket)
      socket.once('close', () => this.#sockets.delete(socket))
    }
  }

  /** Returns false if it had to close connections that were still in use. */
  async endWithin(clock: Clock, ms: number): Promise<boolean> {
    this.trackSockets()
    // The driver fails only for a broken connection, whose query has already got that error. mysql2 then stops waiting
    // for the other connections.
    const ending = this.#end().catch(() => this.#waitUntilSocketsClose())
    const hasEnded = (await waitAtMost(clock, ms, Promise.allSettled([ending]))) !== undefined

    for (const socket of this.#sockets) {
      if (hasEnded) socket.unref?.()
      else socket.destroy()
    }
    this.#givenUp.resolve()
    return hasEnded
  }

  async #waitUntilSocketsClose(): Promise<void> {
    await Promise.all(
      Array.from(this.#sockets, (socket) => new Promise<void>((resolve) => socket.once('close', resolve))),
    )
  }
}

export async function endPools(application: PoolEnd, own: readonly PoolEnd[], closing: Closing): Promise<void> {
  const { clock, drainMs = 0, hasAbandonedWork } = closing
  const waitMs = hasAbandonedWork ? ABANDONED_WAIT_MS : Math.max(QUERIES_WAIT_MS, drainMs)

  const [hasEnded] = await Promise.all([
    application.endWithin(clock, waitMs),
    ...own.map((pool) => pool.endWithin(clock, ABANDONED_WAIT_MS)),
  ])

  if (hasEnded || hasAbandonedWork) return
  throw new StoreError(
    `a connection of pool was still in use after ${waitMs} ms, so close has ended it: await your queries and release your connections before you call close`,
    { outcome: 'unknown' },
  )
}
