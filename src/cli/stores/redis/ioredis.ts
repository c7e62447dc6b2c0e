// Connects to Redis through ioredis, or its fork iovalkey.
import type { Cluster, Redis, RedisOptions } from 'ioredis'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'
import { omitUndefined } from '../url.js'
import { COMMAND_TIMEOUT_MS, type Connector, type RedisTarget, reconnectDelayMs } from './connector.js'

/** How long a hung connection may delay the exit of this process. */
const CLOSE_MS = 100

export function ioredisConnector(module: typeof import('ioredis'), target: RedisTarget): Connector {
  const client = clientOf(module, target)
  return {
    client,
    connect({ onReady, onError, onDetail }) {
      client.once('ready', onReady)
      client.on('error', onError).on('node error', onDetail).on('sentinelError', onDetail)
      client.connect().catch(onDetail)
    },
    failFast() {
      client.options.enableOfflineQueue = false
      client.once('ready', () => {
        client.options.enableOfflineQueue = true
      })
    },
    masters: () =>
      'nodes' in client ? client.nodes('master').map(({ options: { host = '', port = 0 } }) => ({ host, port })) : [],
    close: () => client.disconnect(),
  }
}

function clientOf(
  module: typeof import('ioredis'),
  { user, password, db, tls, family, at }: RedisTarget,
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
    disconnectTimeout: CLOSE_MS,
    maxRetriesPerRequest: null,
    retryStrategy: reconnectDelayMs,
    ...omitUndefined({ username: user, password, tls, family }),
  } satisfies RedisOptions
  switch (at.is) {
    case 'server':
      return new Redis({ ...options, ...at.host, db })
    case 'socket':
      return new Redis({ ...options, path: at.path, db })
    case 'sentinel':
      return new Redis({
        ...options,
        db,
        sentinels: [...at.hosts],
        name: at.name,
        sentinelRetryStrategy: reconnectDelayMs,
        ...omitUndefined({ sentinelUsername: at.user, sentinelPassword: at.password }),
        ...(tls === undefined ? {} : { enableTLSForSentinelMode: true, sentinelTLS: { ...tls } }),
      })
    case 'cluster':
      return new Redis.Cluster([...at.hosts], {
        lazyConnect: true,
        clusterRetryStrategy: reconnectDelayMs,
        redisOptions: options,
        // By default, ioredis replaces host names with IP addresses. TLS needs the name to verify the certificate, so
        // this lookup returns the name unchanged.
        ...(tls === undefined ? {} : { dnsLookup: (address, callback) => callback(null, address) }),
      })
  }
}
