// Recognizes the application's client by its methods: ioredis (Redis, Cluster) or node-redis (client, cluster,
// sentinel). The clients' types are not imported, so that an application needs only the client that it uses.

import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import type { RedisDriver } from './driver.js'
import { createIoredisDriver, type IoredisClient, type IoredisCluster } from './ioredis.js'
import {
  createNodeRedisDriver,
  type NodeRedisClient,
  type NodeRedisCluster,
  type NodeRedisSentinel,
} from './node-redis.js'

/**
 * A client of ioredis 5 or 6 or iovalkey (`Redis`, also through Sentinel, or `Cluster`), or of node-redis 4 to 6
 * (`createClient`, `createCluster`, `createSentinel`). The type names only the methods that are called.
 */
export type RedisClient = IoredisClient | IoredisCluster | NodeRedisClient | NodeRedisCluster | NodeRedisSentinel

export const EXPECTED_CLIENT =
  'must be a client of ioredis 5 or 6 or iovalkey (new Redis, new Cluster), or of node-redis 4 to 6 (createClient, createCluster, createSentinel)'

const isNodeRedisPool = (client: object): boolean => 'totalClients' in client

/** `storeName` is the public function that received the client, and appears in error messages. */
export function createDriver(client: unknown, storeName = 'redisStore'): RedisDriver {
  if (typeof client !== 'object' || client === null) throw new InvalidArgumentError('client', client, EXPECTED_CLIENT)

  const isIoredis = hasMethods(client, 'call', 'duplicate') && 'status' in client
  if (isIoredis) {
    const { isCluster } = client as { isCluster?: unknown }
    return createIoredisDriver(client as IoredisClient | IoredisCluster, isCluster === true, storeName)
  }

  const isNodeRedis = hasMethods(client, 'sendCommand', 'connect') && 'isOpen' in client
  if (isNodeRedis) {
    if (hasMethods(client, 'nodeClient'))
      return createNodeRedisDriver({ kind: 'cluster', client: client as NodeRedisCluster }, storeName)
    if (hasMethods(client, 'getMasterNode', 'use')) {
      return createNodeRedisDriver({ kind: 'sentinel', client: client as NodeRedisSentinel }, storeName)
    }
    if (hasMethods(client, 'subscribe', 'duplicate') && !isNodeRedisPool(client)) {
      return createNodeRedisDriver({ kind: 'client', client: client as NodeRedisClient }, storeName)
    }
    if (isNodeRedisPool(client)) {
      throw new InvalidArgumentError(
        'client',
        client,
        `${EXPECTED_CLIENT}, not a pool: pass the result of createClient`,
      )
    }
  }

  const isOldNodeRedisCluster = hasMethods(client, 'sendCommand', 'getSlotMaster')
  if (isOldNodeRedisCluster) {
    throw new InvalidArgumentError('client', client, 'must be of node-redis 4.6 or newer for a Cluster: upgrade redis')
  }
  if (hasMethods(client, 'multi', 'exec') && 'isPipeline' in client) {
    throw new InvalidArgumentError('client', client, `${EXPECTED_CLIENT}, not a pipeline`)
  }
  throw new InvalidArgumentError('client', client, EXPECTED_CLIENT)
}
