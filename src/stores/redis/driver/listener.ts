// The connection for wake-ups: one for each client of the application, shared by all stores on it. A store subscribes
// as if the connection were its own, and receives the messages of its own channels.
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

/** Adds a store to the shared connection of `client`. `open` is called for the first store. */
export const listenOnSharedConnection = (
  client: object,
  open: (events: SubscriberEvents) => Subscriber,
  events: SubscriberEvents,
): SharedSubscriber => memoizeOnClient(client, 'redis.listener.1', () => new Connection(open)).join(events)

class Connection {
  readonly #open: (events: SubscriberEvents) => Subscriber
  readonly #members = new Set<Member>()
  #subscriber: Subscriber | undefined

  constructor(open: (events: SubscriberEvents) => Subscriber) {
    this.#open = open
  }

  join(events: SubscriberEvents): SharedSubscriber {
    const member: Member = { events, lastUp: this.#connect(), channels: new Set() }
    this.#members.add(member)
    return {
      subscribe: (channel) => {
        member.channels.add(channel)
        return this.#connect().subscribe(channel)
      },
      unsubscribe: async (channel) => {
        member.channels.delete(channel)
        if (!this.#isUsed(channel)) await this.#subscriber?.unsubscribe(channel)
      },
      close: (halfOpen = false) => this.#leave(member, halfOpen),
    }
  }

  #connect(): Subscriber {
    if (this.#subscriber !== undefined) return this.#subscriber
    const subscriber = this.#open({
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

  #leave(member: Member, halfOpen: boolean): void {
    if (!this.#members.delete(member)) return
    if (this.#members.size === 0 || (halfOpen && member.lastUp === this.#subscriber)) {
      this.#subscriber?.close()
      this.#subscriber = undefined
    } else {
      for (const channel of member.channels)
        if (!this.#isUsed(channel)) this.#subscriber?.unsubscribe(channel).catch(() => {})
    }
    if (this.#members.size > 0) this.#connect()
  }

  #isUsed(channel: string): boolean {
    for (const { channels } of this.#members) if (channels.has(channel)) return true
    return false
  }
}
