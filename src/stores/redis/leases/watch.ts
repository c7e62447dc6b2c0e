// Wake-ups by Pub/Sub. Each store object has a channel of its own, called the inbox. A claim that waits in the queue of
// a key is woken through the inbox of its store, so the message reaches no other process. A watcher that is not in the
// queue is woken through a channel that is named after the key. In a Cluster, all watchers use the channel of the key.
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
 * Rejects if a step of a subscription gets no response. All later watchers would wait for that step, and probes begin
 * only after it. The wait must not keep the process alive after the store has closed.
 */
function unlessLost(clock: Clock, step: Promise<unknown> | undefined, onLost?: () => void): Promise<unknown> {
  const timedOut = (): Error => {
    onLost?.()
    return new Error(`no response to a subscription within ${FIRST_RESPONSE_TIMEOUT_MS} ms`)
  }
  return withTimeLimit(clock, { ms: FIRST_RESPONSE_TIMEOUT_MS, timedOut, keepAlive: false }, () =>
    Promise.resolve(step),
  )
}

export const createWatches = ({ client, server, prefix, inbox, clock, random }: WatchesOptions): PushedWatches =>
  new PushedWatches({
    clock,
    random,
    async open({ onMessage, onLost }) {
      await unlessLost(clock, server.ready())
      const listener = listenOnSharedConnection(
        client,
        (events) => server.driver.subscriber(server.usesShardedPubSub, events),
        {
          // PushedWatches expects `*key` or `!claim`. The scripts publish a bare `*` on the channel of the key, or `!0
          // claim`. So add the key, or remove the number.
          onMessage: (channel, message) =>
            onMessage(message === '*' ? `*${channel.slice(prefix.length)}` : message.replace(/^!\d+ /, '!')),
          onUp: () => onLost(true),
        },
      )
      const replace = (): void => {
        listener.close(true)
        onLost(false)
      }
      return { ...listener, subscribe: (channel) => unlessLost(clock, listener.subscribe(channel), replace) }
    },
    channelOf: (key, isQueued) => (isQueued && inbox !== '' ? inbox : prefix + key),
    watchKey: (key, claim) => server.run('a watch', 'watch', [prefix + key], [claim]),
    probe: (message, channel) => server.run('a probe', 'probe', [channel], [message]),
    permanentError: (error) => (isForbidden(error) ? toStoreError(error, 'a subscription') : undefined),
  })
