// Stores wake their waiters by Pub/Sub, which needs an extra connection. This file multiplexes one such connection
// among all stores on a client. Each store receives only the messages of its own channels.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'
import type { Subscriber, SubscriberEvents } from './driver.js'

/** One store's view of the shared connection. */
export interface SharedSubscriber extends Subscriber {
  /**
   * Ends this store's use of the connection. The connection closes when no store uses it. Pass `halfOpen` if the
   * connection looks open but delivers no messages. It is then closed at once, and the other stores get a new
   * connection.
   */
  close(halfOpen?: boolean): void
}

/** A store that uses the shared connection. */
interface Member {
  readonly events: SubscriberEvents
  /**
   * The connection that was current when this store joined or last received `onUp`. Several stores may report the same
   * half-open connection, one after another. The first report replaces the connection, and later reports must not close
   * the replacement. So a store's report counts only if its `lastUp` is still the current connection.
   */
  lastUp: Subscriber | undefined
  readonly channels: Set<string>
}

export const listenOnSharedConnection = (
  client: object,
  open: (events: SubscriberEvents) => Subscriber,
  events: SubscriberEvents,
): SharedSubscriber => memoizeOnClient(client, 'redis.listener.1', () => new SharedConnection(open)).join(events)

class SharedConnection {
  readonly #openSubscriber: (events: SubscriberEvents) => Subscriber
  readonly #members = new Set<Member>()
  #subscriber: Subscriber | undefined

  constructor(open: (events: SubscriberEvents) => Subscriber) {
    this.#openSubscriber = open
  }

  join(events: SubscriberEvents): SharedSubscriber {
    const member: Member = { events, lastUp: this.#getOrOpenSubscriber(), channels: new Set() }
    this.#members.add(member)
    return {
      subscribe: (channel) => {
        member.channels.add(channel)
        return this.#getOrOpenSubscriber().subscribe(channel)
      },
      unsubscribe: async (channel) => {
        member.channels.delete(channel)
        if (!this.#isChannelInUse(channel)) await this.#subscriber?.unsubscribe(channel)
      },
      close: (halfOpen = false) => this.#removeMember(member, halfOpen),
    }
  }

  #getOrOpenSubscriber(): Subscriber {
    if (this.#subscriber !== undefined) return this.#subscriber

    const subscriber = this.#openSubscriber({
      onMessage: (channel, message) => {
        for (const { channels, events } of this.#members) if (channels.has(channel)) events.onMessage(channel, message)
      },
      onUp: () => {
        // A connection that was replaced may still report that it is up.
        if (this.#subscriber !== subscriber) return
        for (const member of this.#members) {
          member.lastUp = subscriber
          member.events.onUp()
        }
      },
    })
    this.#subscriber = subscriber
    return subscriber
  }

  #removeMember(member: Member, halfOpen: boolean): void {
    const wasMember = this.#members.delete(member)
    if (!wasMember) return

    const isCurrentConnectionHalfOpen = halfOpen && member.lastUp === this.#subscriber
    if (this.#members.size === 0 || isCurrentConnectionHalfOpen) {
      this.#subscriber?.close()
      this.#subscriber = undefined
    } else {
      for (const channel of member.channels)
        if (!this.#isChannelInUse(channel)) this.#subscriber?.unsubscribe(channel).catch(() => {})
    }

    // If the connection was just closed, the remaining stores need a new one. Its `onUp` makes them subscribe again.
    if (this.#members.size > 0) this.#getOrOpenSubscriber()
  }

  #isChannelInUse(channel: string): boolean {
    for (const { channels } of this.#members) if (channels.has(channel)) return true
    return false
  }
}
