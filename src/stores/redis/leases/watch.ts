// Wake-ups by Pub/Sub. A queued claim is woken on the inbox, a channel that only its store receives, so other processes
// are not woken. Watchers outside the queue, and all watchers in a Cluster, are woken on a channel with the name of the
// key.
import type { Clock } from '../../../core/clock.js'
import type { Random } from '../../../core/random.js'
import { PushedWatches } from '../../shared/watches/pushed-watches.js'
import { failure, isForbidden } from '../driver/failure.js'
import { joinListener } from '../driver/listener.js'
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

export const watchesOf = ({ client, server, prefix, inbox, clock, random }: WatchesOptions): PushedWatches =>
  new PushedWatches({
    clock,
    random,
    async open({ onMessage, onLost }) {
      await server.ready()
      return joinListener(client, (events) => server.driver.subscriber(server.sharded, events), {
        // The scripts publish `*` without the key, and a number before a claim: `!0 claim`.
        onMessage: (channel, message) =>
          onMessage(message === '*' ? `*${channel.slice(prefix.length)}` : message.replace(/^!\d+ /, '!')),
        onUp: () => onLost(true),
      })
    },
    channelOf: (key, isQueued) => (isQueued && inbox !== '' ? inbox : prefix + key),
    watchKey: (key, claim) => server.run('a watch', 'watch', [prefix + key], [claim]),
    probe: (message, channel) => server.run('a probe', 'probe', [channel], [message]),
    permanentError: (error) => (isForbidden(error) ? failure(error, 'a subscription') : undefined),
  })
