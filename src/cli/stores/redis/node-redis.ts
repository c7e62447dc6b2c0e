// Connects to Redis through node-redis, the package `redis`.

import { destroy } from '../../../stores/redis/driver/node-redis-close.js'
import { CliError, EXIT } from '../../exit.js'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'
import { omitUndefined } from '../url.js'
import { COMMAND_TIMEOUT_MS, type Connector, type RedisTarget, reconnectDelayMs } from './connector.js'

export function nodeRedisConnector(module: typeof import('redis'), target: RedisTarget): Connector {
  checkVersion(module, target)
  const client = createClientForTarget(module, target)
  let isClosed = false
  return {
    client: client as Connector['client'],
    connect({ onReady, onError, onDetail }) {
      client.on('error', onError).on('client-error', ({ error }: { error: Error }) => onDetail(error))
      // With a single server, node-redis keeps retrying on its own. With Sentinel or a Cluster, it gives up once all
      // hosts have failed, so this function starts it again.
      const connect = (attempt: number): void => {
        client.connect().then(onReady, (error: Error) => {
          onError(error)
          if (!isClosed) setTimeout(connect, reconnectDelayMs(attempt), attempt + 1)
        })
      }
      connect(0)
    },
    failFast() {}, // `disableOfflineQueue` has this effect already
    masters: () => ('masters' in client ? client.masters.map(({ host, port }) => ({ host, port })) : []),
    close() {
      isClosed = true
      if (client.isOpen) destroy(client)
    },
  }
}

/** Recognizes a release by its functions, because the package does not export its version. */
function checkVersion(
  { createCluster, createSentinel }: Partial<typeof import('redis')>,
  { at: topology }: RedisTarget,
): void {
  const tooOldError = (purpose: string, version: string): CliError =>
    new CliError(
      EXIT.unavailable,
      `${purpose} needs node-redis ${version} or newer: upgrade the package redis, or run npm install ioredis`,
    )

  // `createSentinel` exists from version 5, which supports every topology.
  if (createSentinel !== undefined) return
  if (topology.is === 'sentinel') throw tooOldError('Sentinel', '5')
  if (createCluster === undefined) throw tooOldError('a redis: URL', '4')
  if (topology.is === 'cluster' && !('nodeClient' in createCluster({ rootNodes: [] })))
    throw tooOldError('a Cluster', '4.6')
}

function createClientForTarget(
  { createClient, createCluster, createSentinel }: typeof import('redis'),
  { user, password, db, tls, family, at: topology }: RedisTarget,
) {
  const tlsOptions = tls === undefined ? {} : { tls: true as const, ...tls }
  const common = {
    disableOfflineQueue: true,
    commandOptions: { timeout: COMMAND_TIMEOUT_MS },
    ...omitUndefined({ username: user, password }),
  }
  const socket = {
    connectTimeout: CONNECT_TIMEOUT_MS,
    reconnectStrategy: reconnectDelayMs,
    ...tlsOptions,
    ...omitUndefined({ family }),
  }

  switch (topology.is) {
    case 'server':
      return createClient({ ...common, database: db, socket: { ...socket, ...topology.host } })
    case 'socket':
      return createClient({
        ...common,
        database: db,
        socket: { reconnectStrategy: reconnectDelayMs, path: topology.path },
      })
    case 'sentinel': {
      const { commandOptions, ...options } = common
      const sentinelLogin = omitUndefined({ username: topology.user, password: topology.password })
      return createSentinel({
        name: topology.name,
        sentinelRootNodes: [...topology.hosts],
        commandOptions,
        nodeClientOptions: { ...options, database: db, socket },
        sentinelClientOptions: { ...sentinelLogin, socket },
      })
    }
    case 'cluster':
      return createCluster({
        rootNodes: topology.hosts.map((host) => ({ socket: { ...host } })),
        defaults: { ...common, socket },
      })
  }
}
