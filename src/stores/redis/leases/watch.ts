// Wakes waiting callers by Pub/Sub when a key may be free. `PushedWatches` tracks the waiters, and this file connects
// it to Redis. There are two kinds of channels:
// - A waiter in a key's queue is woken through its store's own channel, the inbox, so no other process is notified.
// - Any other watcher is woken through a channel that is named after the key. In a Cluster, all waiters use this one.
import type { Clock } from '../../../core/clock.js'
import type { Random } from '../../../core/random.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import { FIRST_RESPONSE_TIMEOUT_MS } from '../../shared/connection-replacer.js'
import { PushedWatches } from '../../shared/watches/pushed-watches.js'
import { isForbidden, toStoreError } from '../driver/failure.js'
import { listenOnSharedConnection } from '../driver/listener.js'
import type { Server } from '../driver/server.js'

interface WatchesOptions {
  readonly client: object
  readonly server: Server
  readonly prefix: string
  /** Empty in a Cluster. */
  readonly inbox: string
  readonly clock: Clock
  readonly random: Random
}

/**
 * Rejects if a step of subscribing gets no response. Otherwise all later watchers would hang on that step, because the
 * probes that detect a dead connection begin only after it. The timer must not keep the process alive.
 */
function withResponseTimeout(
  clock: Clock,
  step: Promise<unknown> | undefined,
  onTimeout?: () => void,
): Promise<unknown> {
  const timeoutError = (): Error => {
    onTimeout?.()
    return new Error(`no response to a subscription within ${FIRST_RESPONSE_TIMEOUT_MS} ms`)
  }
  return withTimeLimit(clock, { ms: FIRST_RESPONSE_TIMEOUT_MS, timedOut: timeoutError, keepAlive: false }, () =>
    Promise.resolve(step),
  )
}

export const createWatches = ({ client, server, prefix, inbox, clock, random }: WatchesOptions): PushedWatches =>
  new PushedWatches({
    clock,
    random,
    async open({ onMessage, onLost }) {
      await withResponseTimeout(clock, server.ready())
      const subscriber = listenOnSharedConnection(
        client,
        (events) => server.driver.subscriber(server.usesShardedPubSub, events),
        {
          // Translates the scripts' messages for PushedWatches. `*` (wake all watchers of this channel's key) becomes
          // `*<key>`, and `!0 <claim>` (wake the request with this id) becomes `!<claim>`.
          onMessage: (channel, message) =>
            onMessage(message === '*' ? `*${channel.slice(prefix.length)}` : message.replace(/^!\d+ /, '!')),
          // Messages may have been missed. `true` says that the client has already reconnected.
          onUp: () => onLost(true),
        },
      )

      const dropHalfOpenConnection = (): void => {
        subscriber.close(true)
        onLost(false)
      }
      return {
        ...subscriber,
        subscribe: (channel) => withResponseTimeout(clock, subscriber.subscribe(channel), dropHalfOpenConnection),
      }
    },
    channelOf: (key, isQueued) => (isQueued && inbox !== '' ? inbox : prefix + key),
    watchKey: (key, claim) => server.run('a watch', 'watch', [prefix + key], [claim]),
    probe: (message, channel) => server.run('a probe', 'probe', [channel], [message]),
    permanentError: (error) => (isForbidden(error) ? toStoreError(error, 'a subscription') : undefined),
  })
