// Clients that wait for a lease are woken through LISTEN/NOTIFY, which needs a connection that stays open. With pg, all
// stores on a pool share one such connection, and each has its own channel.
import type { Clock } from '../../../core/clock.js'
import { memoizeOnClient } from '../../shared/memoize-on-client.js'
import type { ListenEvents, Subscription } from './adapter.js'
import { toStoreError } from './failure.js'
import { checkOutConnection, type PgConnection, type PgPool, type PgPoolExtras } from './pg-pool.js'

/** pg sends one query at a time, so an unanswered LISTEN blocks all later queries on the connection. */
const LISTEN_TIMEOUT_MS = 5_000

interface Subscriber {
  readonly channel: string
  readonly events: ListenEvents
  isListening: boolean
}

/**
 * If an application loads several copies of Holdfast, they share a pool's slot, even if their versions differ. So when
 * the methods of SharedConnection change, raise the number in 'postgres.listener.1'.
 */
const getConnectionSlot = (pool: PgPool) =>
  memoizeOnClient<{ current?: SharedConnection | undefined }>(pool, 'postgres.listener.1', () => ({}))

export async function listenOnSharedConnection(
  pool: PgPool,
  clock: Clock,
  channel: string,
  events: ListenEvents,
): Promise<Subscription> {
  const connection = getConnectionSlot(pool).current ?? new SharedConnection(pool)
  const subscriber: Subscriber = { channel, events, isListening: false }
  const timer = clock.setTimer(LISTEN_TIMEOUT_MS, () => connection.abandon())
  timer.keepAlive(false)

  try {
    await connection.add(subscriber)
  } catch (error) {
    connection.remove(subscriber) // a standby accepts the connection, and refuses LISTEN
    throw toStoreError(error, 'a subscription', false)
  } finally {
    timer.cancel()
  }

  return {
    close(halfOpen = false) {
      connection.remove(subscriber)
      if (halfOpen) connection.abandon()
    },
  }
}

class SharedConnection {
  readonly #pool: PgPool
  readonly #subscribers = new Set<Subscriber>()
  readonly #connection: Promise<PgConnection>
  #lastQuery: Promise<unknown> = Promise.resolve()
  #endConnection: ((shouldDestroySocket: boolean) => void) | undefined
  #isClosed = false

  constructor(pool: PgPool) {
    this.#pool = pool
    getConnectionSlot(pool).current = this
    this.#connection = this.#openConnection()
    this.#connection.catch(() => this.#unregister())
  }

  async add(subscriber: Subscriber): Promise<void> {
    this.#subscribers.add(subscriber)
    await this.#enqueueQuery(`listen "${subscriber.channel}"`)
    subscriber.isListening = true
    // The connection must not keep the process alive.
    ;((await this.#connection) as { unref?: () => void }).unref?.()
  }

  /** Runs queries one after the other, as pg requires. */
  #enqueueQuery(text: string): Promise<unknown> {
    const query = this.#lastQuery.then(async () => (await this.#connection).query(text))
    this.#lastQuery = query.catch(() => {})
    return query
  }

  remove(subscriber: Subscriber): void {
    if (!this.#subscribers.delete(subscriber)) return
    if (this.#subscribers.size === 0) this.#close('gracefully')
    else if (!this.#hasSubscriberOn(subscriber.channel))
      this.#enqueueQuery(`unlisten "${subscriber.channel}"`).catch(() => {})
  }

  #hasSubscriberOn(channel: string): boolean {
    return [...this.#subscribers].some((subscriber) => subscriber.channel === channel)
  }

  /** Gives up a lost or unresponsive connection, and tells its subscribers, which have to subscribe again. */
  abandon(): void {
    this.#close('abruptly')
    for (const subscriber of this.#subscribers) {
      if (!subscriber.isListening) continue // this subscriber learns of the loss from its rejected LISTEN
      this.#subscribers.delete(subscriber)
      subscriber.events.onLost(false)
    }
  }

  #close(how: 'gracefully' | 'abruptly'): void {
    this.#isClosed = true
    this.#unregister()
    const endConnection = this.#endConnection
    this.#endConnection = undefined
    endConnection?.(how === 'abruptly')
  }

  /** Opens the connection outside the pool if possible, so that the application keeps all pooled connections. */
  async #openConnection(): Promise<PgConnection> {
    // Private API of pg: pool.Client and pool.options, to connect with the pool's settings.
    const { options, Client } = this.#pool as PgPool & PgPoolExtras
    let connection: PgConnection
    if (typeof Client === 'function') {
      const client = new Client(options)
      client.on('error', () => {})
      this.#endConnection = (shouldDestroySocket) => {
        // Private API of pg: connection.stream, to destroy the socket.
        const { stream } = client.connection ?? {}
        // An orderly end would wait for ever on a half-open connection.
        if (shouldDestroySocket && stream?.destroy !== undefined) stream.destroy()
        else void client.end().catch(() => {})
      }
      await client.connect()
      connection = client
    } else {
      const pooled = await checkOutConnection(this.#pool)
      this.#endConnection = () => pooled.release(true)
      if (this.#isClosed) this.#close('abruptly') // all subscribers left while the pool had no free connection
      connection = pooled
    }

    connection.on('error', () => this.abandon())
    connection.on('end', () => this.abandon())
    connection.on('notification', ((message: { channel: string; payload?: string }) => {
      for (const { channel, events } of this.#subscribers)
        if (channel === message.channel) events.onMessage(message.payload ?? '')
    }) as never)
    return connection
  }

  #unregister(): void {
    const slot = getConnectionSlot(this.#pool)
    if (slot.current === this) slot.current = undefined
  }
}
