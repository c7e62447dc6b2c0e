// The cost of a free key in a Redis Cluster. The keys are spread over its three nodes.
import { once } from 'node:events'
import { Cluster, type Redis } from 'ioredis5'
import { RedisCluster } from '../../test/servers/redis.js'
import type { Rates } from '../harness/benchmark.js'
import type { Connect } from '../measure/redis.js'
import { redisLocks } from '../measure/redis-locks.js'

let cluster: Promise<RedisCluster> | undefined

const connect: Connect = async (defer) => {
  cluster ??= RedisCluster.start()
  const client = new Cluster((await cluster).ports.map((port) => ({ host: '127.0.0.1', port })))
  defer(() => client.disconnect())
  await once(client, 'ready')
  // The subjects use only commands that both classes have.
  return client as unknown as Redis
}

export default {
  title: 'Acquire and release in a Redis Cluster of three nodes',
  seconds: 0.32,
  comparisons: [redisLocks(connect)],
} satisfies Rates
