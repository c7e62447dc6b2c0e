// Runs the lock comparison on a Redis Cluster. The keys are spread over its three nodes, unless the prefix has a hash
// tag.
import { once } from 'node:events'
import { Cluster, type Redis } from 'ioredis5'
import { RedisCluster } from '../../test/servers/redis.js'
import { type Comparison, type Defer, HOLDFAST } from '../harness/benchmark.js'
import { holdSubject } from './locks.js'
import type { Connect } from './redis.js'
import { redisLocks } from './redis-locks.js'
import { setUpRedis } from './setups.js'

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
  const prefix = { leases: '{holdfast}:', records: 'holdfast-record:' }
  const openTagged = async (defer: Defer) => (await setUpRedis(connect, defer, { prefix })).leases
  return redisLocks(connect, [holdSubject(openTagged, `${HOLDFAST}, hash tag`)])
}
