// Follows the events of a client, to count its broken connections and to remember why it cannot connect.
import { errorMonitor } from 'node:events'
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

export interface ClientLink {
  breaks: number
  error: unknown
}

interface Emits {
  on?(event: string | symbol, listener: (error: unknown) => void): unknown
}

/**
 * The events that signal a broken connection: those of ioredis and its Cluster, and of node-redis with its Cluster and
 * Sentinel clients. If the application closes a node-redis client to connect it again, the only event is `end`.
 */
const BREAKS = ['close', 'end', '-node', 'reconnecting', 'node-reconnecting', 'client-error', 'topology-change']

export const linkOf = (client: object): ClientLink =>
  memoizeOnClient(client, 'redis.cache-link', () => {
    const link: ClientLink = { breaks: 0, error: undefined }
    const emitter = client as Emits
    for (const event of BREAKS) emitter.on?.(event, () => link.breaks++)
    // If the application has no listener for 'error', the client throws or logs its errors. Adding such a listener here
    // would suppress that. A listener for `errorMonitor` sees the errors without that side effect.
    emitter.on?.(errorMonitor, (error) => {
      link.error = error
    })
    emitter.on?.('ready', () => {
      link.error = undefined
    })
    return link
  })
