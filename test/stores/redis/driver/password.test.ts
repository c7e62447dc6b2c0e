// Wake-ups work in a Cluster that requires a password. Their connection is a duplicate of the client, and has to send
// the password too.
import { Cluster } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { createCluster as createCluster5 } from 'redis5'
import { afterAll, beforeAll, it } from 'vitest'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisServer } from '../../../servers/redis.js'
import { acquireOrThrow, makeGrant, uniqueName, waitInQueue } from '../harness.js'

const host = '127.0.0.1'
const password = 'secret'

let server: RedisServer
beforeAll(async () => {
  server = await RedisServer.startSingleNodeCluster('--requirepass', password)
})
afterAll(() => server?.stop())

const ioredisConnector = (ClusterClient: typeof Cluster) => async () => {
  const client = new ClusterClient([{ host, port: server.port }], { redisOptions: { password } }).on('error', () => {})
  return { client: client as RedisClient, close: () => client.disconnect() }
}

const nodeRedisConnector = (create: typeof createCluster) => async () => {
  const client = create({ rootNodes: [{ socket: { host, port: server.port } }], defaults: { password } })
  await client.on('error', () => {}).connect()
  return { client: client as RedisClient, close: () => client.destroy() }
}

it.each([
  ['ioredis 6', ioredisConnector(Cluster)],
  ['ioredis 5', ioredisConnector(Cluster5 as unknown as typeof Cluster)],
  ['node-redis 6', nodeRedisConnector(createCluster)],
  ['node-redis 5', nodeRedisConnector(createCluster5 as unknown as typeof createCluster)],
])('in a Cluster with a password, a release wakes the next waiter: %s', async (_, connect) => {
  const { client, close } = await connect()
  const store = redisStore(client)
  const key = uniqueName()
  await acquireOrThrow(store, key, 'a')
  const waiter = await waitInQueue(client, key, 'b')

  await store.release(makeGrant(key, 'a'))

  // The waiter never polls, so the test times out here if the wake-up is lost.
  await waiter.token

  await waiter.close()
  await store.close()
  close()
})
