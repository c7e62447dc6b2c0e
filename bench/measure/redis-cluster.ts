// Runs the lock comparison on a Redis Cluster. The keys are spread over its three nodes, unless the prefix has a hash
// tag.
import { once } from 'node:events'
import { redisConnection, redisStore } from 'holdfast/redis'
import { Cluster, type Redis } from 'ioredis5'
import { RedisCluster } from '../../test/servers/redis.js'
import { type Comparison, HOLDFAST } from '../harness/benchmark.js'
import { holdSubject, leasesOn } from './locks.js'
import { type Connect, clientFactory } from './redis.js'
import { redisLocks } from './redis-locks.js'

let cluster: Promise<RedisCluster> | undefined

export const redisCluster: Connect = async (defer, options) => {
  cluster ??= RedisCluster.start()
  const nodes = (await cluster).ports.map((port) => ({ host: '127.0.0.1', port }))
  const client = new Cluster(nodes, options)
  defer(() => client.disconnect())
  await once(client, 'ready')
  // The subjects use only commands that both classes have.
  return client as unknown as Redis
}

export function clusterLocks(connect: Connect): Comparison {
  const openTagged = leasesOn(async (defer) => {
    const connection = redisConnection(await clientFactory(connect, defer))
    defer(() => connection.close())
    return redisStore(connection, { prefix: '{holdfast}:' })
  })
  return redisLocks(connect, [holdSubject(openTagged, `${HOLDFAST}, hash tag`)])
}
