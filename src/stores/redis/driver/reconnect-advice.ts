// Says how an application makes its client reconnect. Holdfast never closes the application's connection, so its errors
// name the option that does.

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

export const RECONNECT_ON_ERROR = 'reconnectOnError: (error) => /READONLY|MOVED/.test(error.message)'

const IF_SILENT = 'check that Redis is reachable and not overloaded. To replace a connection that has gone silent'

/** `options` are those of one connection: in a Cluster, its `redisOptions`. */
export function ioredisAdvice(options: object, isCluster: boolean): ReconnectAdvice {
  const { socketTimeout, reconnectOnError, sentinels } = options as Record<string, unknown>
  const where = isCluster ? 'the redisOptions of the Cluster' : 'the options of the client'
  return {
    // Older releases accept the option and ignore it, so the version is named even if the option is set.
    afterSilence: `${IF_SILENT}, ${socketTimeout ? 'socketTimeout needs' : `set socketTimeout: 5000 in ${where}, with`} ioredis 5.4 or newer`,
    afterFailover:
      isCluster || reconnectOnError
        ? RECONNECTS.afterFailover
        : `to make the client find the ${sentinels ? 'new primary' : 'primary behind its address'}, set its option ${RECONNECT_ON_ERROR}`,
  }
}

export const nodeRedisAdvice = (findsPrimary: boolean): ReconnectAdvice => ({
  afterSilence: `${IF_SILENT}, close the node-redis client and connect it again, or use ioredis with socketTimeout`,
  afterFailover: findsPrimary
    ? RECONNECTS.afterFailover
    : 'node-redis stays connected to it, so close the client and connect it again, or use ioredis with reconnectOnError',
})
