// After a disconnect, a client may reach a different or a restarted server, which may have lost leases or a cache's
// invalidations. This file counts disconnects from the client's events, and also keeps the client's last error.
import { errorMonitor } from 'node:events'
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

export interface TrackedConnectionState {
  /** The disconnect count. Other copies of the package read this object, so its names must stay. */
  readonly breaks: number
  /** Why the client cannot connect, if it has reported a reason. */
  error: unknown
}

/** The driver of a `redisConnection` or of the CLI. */
interface ClientReplacer {
  readonly current: { readonly client: object }
  lastError?: unknown
  onReplaced(listener: () => void): void
}

interface Emitter {
  on?(event: string | symbol, listener: (error: unknown) => void): unknown
}

/**
 * The events that signal a broken connection: those of ioredis and its Cluster, and of node-redis with its Cluster and
 * Sentinel clients. If the application closes a node-redis client to connect it again, the only event is `end`.
 */
const DISCONNECT_EVENTS = [
  'close',
  'end',
  '-node',
  'reconnecting',
  'node-reconnecting',
  'client-error',
  'topology-change',
]

/** With `clusterNodeRetryStrategy`, the nodes of an ioredis Cluster reconnect without an event of the Cluster. */
function onNodeClose(client: Emitter & { options?: object; nodes?(): Emitter[] }, listener: () => void): void {
  if (!Object(client.options).clusterNodeRetryStrategy) return
  const watch = (node: unknown): unknown => (node as Emitter).on?.('close', listener)
  client.on?.('+node', watch)
  void Promise.resolve(client.nodes?.()).then((nodes) => nodes?.forEach(watch))
}

/** The state of a plain client, which all stores and caches on that client share. */
export const getClientState = (client: object): TrackedConnectionState =>
  memoizeOnClient(client, 'redis.cache-link', () => {
    const state: { breaks: number; error: unknown } = { breaks: 0, error: undefined }
    const emitter = client as Emitter
    const countDisconnect = (): void => void state.breaks++
    for (const event of DISCONNECT_EVENTS) emitter.on?.(event, countDisconnect)
    onNodeClose(client, countDisconnect)

    // If the application has no listener for 'error', the client throws or logs its errors. Adding such a listener here
    // would suppress that. A listener for `errorMonitor` sees the errors without that side effect.
    emitter.on?.(errorMonitor, (error) => {
      state.error = error
    })
    emitter.on?.('ready', () => {
      state.error = undefined
    })
    return state
  })

/** A new client may reach another server, so a replacement counts as a disconnect. */
export const getConnectionState = (driver: ClientReplacer): TrackedConnectionState =>
  memoizeOnClient(driver, 'redis.cache-link', () => {
    let earlierDisconnects = 0
    let current = getClientState(driver.current.client)
    driver.onReplaced(() => {
      earlierDisconnects += current.breaks + 1
      current = getClientState(driver.current.client)
    })

    return {
      get breaks() {
        return earlierDisconnects + current.breaks
      },
      get error() {
        return driver.lastError
      },
      set error(error) {
        driver.lastError = error
      },
    }
  })
