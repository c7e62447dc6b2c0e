// The driver of the command, which opens a new client after a failover behind one address or a silent connection.
// The options of node-redis and of older ioredis do not cover both events, so one rule serves all clients.
import { systemClock } from '../../../core/clock.js'
import type { Command, Driver, Subscriber, SubscriberEvents } from '../../../stores/redis/driver/driver.js'
import { originOf } from '../../../stores/redis/driver/failure.js'
import { probe } from '../../../stores/redis/driver/probe.js'
import { RECONNECTS } from '../../../stores/redis/driver/reconnect-advice.js'
import { Replaceable } from '../../../stores/shared/replaceable.js'
import type { Connector } from './connector.js'

export interface OpenClient {
  readonly connector: Connector
  readonly driver: Driver
}

export class ReplacingDriver implements Driver {
  readonly client: string
  readonly cluster: boolean
  readonly hasShardedPubSub: boolean
  readonly advice = RECONNECTS
  readonly #clients: Replaceable<OpenClient>
  /** One function for each open subscriber, which moves it to a new connection. */
  readonly #moves = new Set<() => void>()
  #breaks: { readonly earlier: number; readonly of: Driver }

  /** `open` resolves with a client that has connected. */
  constructor(first: OpenClient, open: () => Promise<OpenClient>) {
    this.client = first.driver.client
    this.cluster = first.driver.cluster
    this.hasShardedPubSub = first.driver.hasShardedPubSub
    this.#breaks = { earlier: 0, of: first.driver }
    this.#clients = new Replaceable(first, {
      clock: systemClock,
      open,
      probe: ({ driver }) => probe(driver.cluster, (command) => driver.send(undefined, command)),
      close: ({ connector }) => connector.close(),
      originOf: (error) => originOf(error, this.cluster),
      onReplaced: () => {
        // The old client may still resend its commands, so the replacement counts as a break.
        this.#breaks = { earlier: this.breaks.count + 1, of: this.#driver }
        for (const move of this.#moves) move()
      },
    })
  }

  get connector(): Connector {
    return this.#clients.current.connector
  }

  get breaks(): Driver['breaks'] {
    return { count: this.#breaks.earlier + this.#breaks.of.breaks.count }
  }

  send(key: string | undefined, command: Command): Promise<unknown> {
    return this.#clients.watch(this.#driver.send(key, command))
  }

  /** The store replaces this connection itself. */
  confirmer(database: number | undefined): ReturnType<Driver['confirmer']> {
    return this.#driver.confirmer(database)
  }

  async masters(): ReturnType<Driver['masters']> {
    return (await this.#driver.masters()).map((send) => (command) => this.#clients.watch(send(command)))
  }

  subscriber(sharded: boolean, events: SubscriberEvents): Subscriber {
    let subscriber = this.#driver.subscriber(sharded, events)
    /** Rejects the subscriptions in progress, which ioredis leaves pending if it is closed while it reconnects. */
    const pending = new Set<(error: Error) => void>()
    const move = (): void => {
      subscriber.close()
      for (const reject of pending) reject(new Error('the connection was replaced'))
      pending.clear()
      subscriber = this.#driver.subscriber(sharded, events)
      events.onUp()
    }
    this.#moves.add(move)
    return {
      subscribe: (channel) =>
        new Promise((resolve, reject) => {
          pending.add(reject)
          const subscribing = this.#clients.watch(subscriber.subscribe(channel))
          void subscribing.then(resolve, reject).finally(() => pending.delete(reject))
        }),
      unsubscribe: (channel) => subscriber.unsubscribe(channel),
      close: () => {
        this.#moves.delete(move)
        subscriber.close()
      },
    }
  }

  unusable(): string | undefined {
    return this.#driver.unusable()
  }

  close(): void {
    this.#clients.close()
  }

  get #driver(): Driver {
    return this.#clients.current.driver
  }
}
