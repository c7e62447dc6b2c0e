// Follows the events of a client, to count its broken connections and to remember why it cannot connect.
import { errorMonitor } from 'node:events'
import { memoizeOnClient } from '../../shared/memoize-on-client.js'
import type { ConnectionDriver } from '../driver/connection-driver.js'

export interface TrackedConnectionState {
  readonly breaks: number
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

export const getClientState = (client: object): TrackedConnectionState =>
  memoizeOnClient(client, 'redis.cache-link', () => {
    const link: { breaks: number; error: unknown } = { breaks: 0, error: undefined }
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

/** Follows one client after another. A new client may reach another server, so each replacement counts as a break. */
export const getConnectionState = (driver: ConnectionDriver): TrackedConnectionState =>
  memoizeOnClient(driver, 'redis.cache-link', () => {
    let earlierBreaks = 0
    let current = getClientState(driver.current.client)
    driver.onReplaced(() => {
      earlierBreaks += current.breaks + 1
      current = getClientState(driver.current.client)
    })
    return {
      get breaks() {
        return earlierBreaks + current.breaks
      },
      get error() {
        return driver.lastError
      },
      set error(error) {
        driver.lastError = error
      },
    }
  })
