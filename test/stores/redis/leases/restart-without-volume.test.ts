// `appendonly yes` keeps leases only if the file survives the restart. A container without a volume starts empty, so
// grants are withheld as they are on a server without that setting.
import { Redis } from 'ioredis'
import { it, type TestContext } from 'vitest'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisCluster, RedisReplication, RedisServer, redisCli } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { noop, openConnection, startProxy, startServer, stopAfterTest } from '../driver/recovery.js'
import { acquireOrThrow, makeAcquireRequest } from '../harness.js'
import { acquireAfterOutage, restart, restartWithoutVolume } from '../restarts.js'

const AOF_ARGS = ['--appendonly', 'yes', '--appendfsync', 'always']
const { create } = getClientKind('ioredis 6')

async function openUsedStore(createClient: () => RedisClient, test: TestContext): Promise<LeaseStore> {
  const store = redisStore(openConnection(createClient, test))
  await acquireOrThrow(store, '{a}held', 'earlier holder')
  return store
}

const TOPOLOGIES = {
  async 'one server'(test: TestContext) {
    const primary = await startServer(test, ...AOF_ARGS)
    return { primary, createClient: () => create.standalone(primary.port) }
  },
  async Sentinel(test: TestContext) {
    const replication = await stopAfterTest(RedisReplication.start(...AOF_ARGS), test)
    return { primary: replication.servers[0] as RedisServer, createClient: () => create.sentinel(replication) }
  },
  async 'a Cluster'(test: TestContext) {
    const cluster = await stopAfterTest(RedisCluster.start({ serverArgs: AOF_ARGS }), test)
    const { port } = await cluster.findSlotOwner(hashSlot('{a}'))
    const primary = cluster.nodes.find((node) => node.port === port) as RedisServer
    return { primary, createClient: () => create.cluster(cluster) }
  },
}

it.concurrent.for(Object.entries(TOPOLOGIES))(
  'on %s, a restart withholds grants only if the append-only file is gone',
  async ([, start], test) => {
    const { primary, createClient } = await start(test)
    const store = await openUsedStore(createClient, test)

    await restart(primary)
    test.expect(await acquireAfterOutage(store, { key: '{a}free' })).toBe('granted')
    test.expect(await acquireAfterOutage(store, { key: '{a}held' })).toBe('held')

    await restartWithoutVolume(primary)
    test.expect(await acquireAfterOutage(store, { key: '{a}held' })).toBe('withheld')
    await test.expect(store.acquire(makeAcquireRequest('{a}other', 'a'))).rejects.toThrow('on a persistent volume')
  },
)

it.concurrent('a failover to a replica that started without a file causes no wait', async (test) => {
  const primary = await startServer(test, ...AOF_ARGS)
  const replica = await stopAfterTest(RedisServer.startReplicaOf(primary, ...AOF_ARGS), test)
  const target = { port: primary.port }
  const proxy = await startProxy(target, test)
  const store = await openUsedStore(() => create.standalone(proxy.port), test)

  await redisCli(replica.port, 'replicaof', 'no', 'one')
  target.port = replica.port
  await primary.kill()

  test.expect(await acquireAfterOutage(store)).toBe('granted')
})

it.concurrent.for(['aof_base_size', 'uptime_in_seconds'])(
  'a server whose INFO omits %s grants at once after a restart',
  async (field, test) => {
    const server = await startServer(test, ...AOF_ARGS)
    const redis = new Redis(server.port, '127.0.0.1').on('error', noop)
    test.onTestFinished(() => redis.disconnect())
    const call = redis.call.bind(redis) as (name: string, ...args: string[]) => Promise<unknown>
    const hideField = (info: unknown) => String(info).replace(new RegExp(`^${field}:.*`, 'm'), '')
    const client = Object.assign(redis, {
      call: (name: string, ...args: string[]) => (name === 'info' ? call(name).then(hideField) : call(name, ...args)),
    })
    const store = redisStore(client)
    await acquireOrThrow(store, 'earlier', 'a')

    await restartWithoutVolume(server)

    test.expect(await acquireAfterOutage(store)).toBe('granted')
  },
)
