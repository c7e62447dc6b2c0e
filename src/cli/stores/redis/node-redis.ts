// Creates a client of node-redis, the package `redis`.

import { CliError, EXIT } from '../../exit.js'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'
import { omitUndefined } from '../url.js'
import { COMMAND_TIMEOUT_MS, type RedisTarget, reconnectDelayMs } from './connector.js'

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

export function createNodeRedisClient(module: typeof import('redis'), target: RedisTarget) {
  checkVersion(module, target)
  const { createClient, createCluster, createSentinel } = module
  const { user, password, db, tls, family, at: topology } = target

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
