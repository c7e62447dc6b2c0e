// Says how an application makes a client reconnect. Holdfast never closes a connection that it was given, so its errors
// name the remedy. They advise options only for a client that Holdfast alone uses: when ioredis reconnects, it resends
// unanswered commands and loses a WATCH, which is safe only for Holdfast's commands.

export interface ReconnectAdvice {
  /** For a command that has timed out. Undefined if the client replaces a silent connection. */
  readonly afterSilence: string | undefined
  /** For a command that a replica has rejected. */
  readonly afterFailover: string
}

/** For a client that finds the primary and replaces silent connections by itself. */
export const RECONNECTS: ReconnectAdvice = {
  afterSilence: undefined,
  afterFailover: 'try again; if the error persists, check that the address leads to the primary',
}

const IF_SILENT = 'check that Redis is reachable and not overloaded. To replace a connection that has gone silent'
const OWN_CLIENT = 'give Holdfast its own client'
const NOT_SHARED = 'Do not send your own commands through that client, because ioredis may run them twice'
const RECONNECT_ON_ERROR = String.raw`reconnectOnError: (error) => /\b(READONLY|MOVED)\b/.test(error.message)`

/** For the fence, which uses the client through which the application reads. */
export const APPLICATION_CLIENT: ReconnectAdvice = {
  afterSilence: `${IF_SILENT}, create a new client and fence, or restart the process`,
  afterFailover:
    'repeat the work from its first read, because its reads may be stale; if the error persists, create a new client and fence, or restart the process',
}

/** `options` are those of one connection: in a Cluster, its `redisOptions`. */
export function ioredisAdvice(options: object, isCluster: boolean): ReconnectAdvice {
  const { socketTimeout, reconnectOnError, sentinels } = options as Record<string, unknown>
  const where = isCluster ? 'the redisOptions of the Cluster' : 'its options'
  return {
    // Older releases accept the option and ignore it, so the version is named even if the option is set.
    afterSilence: socketTimeout
      ? `${IF_SILENT}, socketTimeout needs ioredis 5.4.2 or newer`
      : `${IF_SILENT}, ${OWN_CLIENT} of ioredis 5.4.2 or newer, with socketTimeout: 5000 in ${where}. ${NOT_SHARED}`,
    afterFailover:
      isCluster || reconnectOnError
        ? RECONNECTS.afterFailover
        : `to find the ${sentinels ? 'new primary' : 'primary behind the address'}, ${OWN_CLIENT}, with the option ${RECONNECT_ON_ERROR}`,
  }
}

export const nodeRedisAdvice = (findsPrimary: boolean): ReconnectAdvice => ({
  afterSilence: `${IF_SILENT}, ${OWN_CLIENT}: close a node-redis client and connect it again, or use ioredis 5.4.2 or newer with socketTimeout`,
  afterFailover: findsPrimary
    ? RECONNECTS.afterFailover
    : `node-redis stays connected to it, so ${OWN_CLIENT}: close a node-redis client and connect it again, or use ioredis with reconnectOnError`,
})
