// Creates a client of ioredis, or its fork iovalkey.
import type { Cluster, Redis, RedisOptions } from 'ioredis'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'
import { omitUndefined } from '../url.js'
import { COMMAND_TIMEOUT_MS, type RedisTarget, reconnectDelayMs } from './connector.js'

/** How long a hung connection may delay the exit of this process. */
const DISCONNECT_TIMEOUT_MS = 100

export function createIoredisClient(
  module: typeof import('ioredis'),
  { user, password, db, tls, family, at: topology }: RedisTarget,
): Redis | Cluster {
  // Early releases of ioredis 5 have `Redis` only as their default export.
  const Redis = module.default as unknown as typeof module.Redis
  const options = {
    lazyConnect: true,
    // The ready check of ioredis is not needed. On an unusable server the first command fails anyway, and its error is
    // clearer. A hung server is still detected, because it does not answer the handshake.
    enableReadyCheck: false,
    connectTimeout: CONNECT_TIMEOUT_MS,
    commandTimeout: COMMAND_TIMEOUT_MS,
    disconnectTimeout: DISCONNECT_TIMEOUT_MS,
    maxRetriesPerRequest: null,
    retryStrategy: reconnectDelayMs,
    ...omitUndefined({ username: user, password, tls, family }),
  } satisfies RedisOptions

  switch (topology.is) {
    case 'server':
      return new Redis({ ...options, ...topology.host, db })
    case 'socket':
      return new Redis({ ...options, path: topology.path, db })
    case 'sentinel':
      return new Redis({
        ...options,
        db,
        sentinels: [...topology.hosts],
        name: topology.name,
        sentinelRetryStrategy: reconnectDelayMs,
        ...omitUndefined({ sentinelUsername: topology.user, sentinelPassword: topology.password }),
        ...(tls === undefined ? {} : { enableTLSForSentinelMode: true, sentinelTLS: { ...tls } }),
      })
    case 'cluster':
      return new Redis.Cluster([...topology.hosts], {
        lazyConnect: true,
        clusterRetryStrategy: reconnectDelayMs,
        redisOptions: options,
        // By default, ioredis replaces host names with IP addresses. TLS needs the name to verify the certificate, so
        // this lookup returns the name unchanged.
        ...(tls === undefined ? {} : { dnsLookup: (address, callback) => callback(null, address) }),
      })
  }
}

/**
 * Until the client connects, commands fail at once instead of being queued. This matters in a quorum, which carries on
 * without an unreachable server. When that server came back, it would get the queued commands much too late.
 */
export function failFastUntilReady(client: Redis | Cluster): void {
  client.options.enableOfflineQueue = false
  client.once('ready', () => {
    client.options.enableOfflineQueue = true
  })
}
