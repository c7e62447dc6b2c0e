// After Redis has restarted without an append-only file, a store that knew the earlier server withholds grants until
// the forgotten leases have expired. With a TTL of an hour, that wait lasts for its maximum of a minute.
import { Cluster } from 'ioredis'
import { describe, it, type TestContext } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { AcquireRequest, LeaseStore } from '../../../../src/protocol/contract.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisCluster, RedisReplication, type RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'
import {
  noop,
  openConnection,
  RECOVERY_TIMEOUT_MS,
  startAddress,
  startProxy,
  startServer,
  stopAfterTest,
} from '../driver/recovery.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest } from '../harness.js'
import { acquireAfterOutage, restart } from '../restarts.js'

const ioredis = getClientKind('ioredis 6')

/** Returns a store that has already acquired a lease, and so knows its server. */
async function openUsedStore(create: () => RedisClient, test: TestContext, key = 'earlier'): Promise<LeaseStore> {
  // Otherwise the store rereads the eviction policy, and the number of INFO calls depends on timing.
  const store = redisStore(openConnection(create, test), { allowEviction: true })
  await acquireOrThrow(store, key, 'a')
  return store
}

async function countInfoCalls({ port }: RedisServer, work: () => Promise<unknown>): Promise<number> {
  await redisCli(port, 'config', 'resetstat')
  await work()
  return Number(/cmdstat_info:calls=(\d+)/.exec(await redisCli(port, 'info', 'commandstats'))?.[1] ?? 0)
}

describe.concurrent.each(clientKinds)('with $name', (kind) => {
  it('after a restart, a waiter gets the lock only once its holder has given it up', async (test) => {
    const server = await startServer(test)
    const holderProxy = await startProxy(server, test)
    const [holder, waiter] = [holderProxy, server].map(({ port }) => {
      const store = redisStore(openConnection(() => kind.create.standalone(port), test))
      const leases = createLeases({ store, ttlMs: 8_000 })
      test.onTestFinished(() => leases.close({ drainMs: 0 }).catch(noop))
      return leases
    })
    const lease = await holder?.acquire('report')
    test.expect(await waiter?.tryAcquire('report')).toBe(null)

    // The holder cannot reconnect, so it does not learn of the loss.
    holderProxy.refuse()
    await restart(server)
    const wasStillHeld = await waiter?.hold('report', { waitMs: RECOVERY_TIMEOUT_MS }, () => lease?.held)

    test.expect(wasStillHeld).toBe(false)
  })

  it("a grant is withheld after a restart on the application's own client", async (test) => {
    const server = await startServer(test)
    const { client, close } = await kind.standalone(server.port)
    test.onTestFinished(close)
    const store = redisStore(client)
    await acquireOrThrow(store, 'earlier', 'a')

    await restart(server)

    test.expect(await acquireAfterOutage(store)).toBe('withheld')
  })

  it('a dropped connection costs one INFO, and no wait', async (test) => {
    const server = await startServer(test)
    const store = await openUsedStore(() => kind.create.standalone(server.port), test)
    const acquireTen = async () => {
      for (let i = 0; i < 10; i++) await acquireOrThrow(store, `key ${i}`, 'a')
    }
    test.expect(await countInfoCalls(server, acquireTen)).toBe(0)

    await redisCli(server.port, 'client', 'kill', 'type', 'normal')

    test.expect(await acquireAfterOutage(store)).toBe('granted')
    test.expect(await countInfoCalls(server, acquireTen)).toBe(0)
  })

  // The Sentinel client of node-redis 5 emits no event when it reconnects to the same primary.
  it.runIf(kind.name !== 'node-redis 5')("a grant is withheld after a restart of Sentinel's primary", async (test) => {
    const replication = await stopAfterTest(RedisReplication.start(), test)
    const store = await openUsedStore(() => kind.create.sentinel(replication), test)

    await restart(replication.servers[0] as RedisServer)

    test.expect(await acquireAfterOutage(store)).toBe('withheld')
  })

  it('in a Cluster, only a restarted node withholds grants, even if the store has never used it', async (test) => {
    const cluster = await stopAfterTest(RedisCluster.start(), test)
    const findNode = async (key: string) => {
      const { port } = await cluster.findSlotOwner(hashSlot(`holdfast:${key}`))
      return cluster.nodes.find((node) => node.port === port) as RedisServer
    }
    const [usedNode, unusedNode, restartedNode] = await Promise.all(['{a}', '{b}', '{c}'].map(findNode))
    test.expect(new Set([usedNode, unusedNode, restartedNode]).size).toBe(3)
    const store = await openUsedStore(() => kind.create.cluster(cluster), test, '{a}earlier')

    await restart(restartedNode as RedisServer)

    test.expect(await acquireAfterOutage(store, { key: '{c}' })).toBe('withheld')
    test.expect(await acquireAfterOutage(store, { key: '{b}' })).toBe('granted')

    // A grant does not depend on any other node, and its own node is asked only once.
    await restartedNode?.freeze()
    test.expect(await acquireAfterOutage(store, { key: '{a}' })).toBe('granted')
    const acquireInOtherSlot = () => acquireOrThrow(store, '{a}later', 'a')
    test.expect(await countInfoCalls(usedNode as RedisServer, acquireInOtherSlot)).toBe(0)
    restartedNode?.thaw()
  })
})

describe.concurrent('after a restart', () => {
  async function openStoreAndRestart(test: TestContext, ...serverArgs: string[]) {
    const server = await startServer(test, ...serverArgs)
    const store = await openUsedStore(() => ioredis.create.standalone(server.port), test)
    await restart(server)
    return { server, store }
  }

  it('a failed tryAcquire names the cause and the remedy, and leaves the key free', async (test) => {
    const { store } = await openStoreAndRestart(test)
    await acquireAfterOutage(store)
    const leases = createLeases({ store, ttlMs: HOUR_MS })
    test.onTestFinished(() => leases.close())

    await test.expect(leases.tryAcquire('report')).rejects.toMatchObject({
      permanent: false,
      message: test.expect.stringMatching(/Redis has restarted .* in \d\d? s.* CONFIG SET appendonly yes/),
    })
    await waitUntil('a free key', async () => (await store.inspect('report'))?.state === 'free')
  })

  it.for<[string, Partial<AcquireRequest>, string]>([
    ['a lock with a TTL of a year', { ttlMs: 365 * 24 * HOUR_MS }, 'withheld'],
    ['a semaphore', { limit: 2 }, 'withheld'],
    ['a lock with meta', { meta: { job: 1 } }, 'withheld'],
    ["a task's record", { ttlMs: 7 * 24 * HOUR_MS, meta: { terms: [] } }, 'granted'],
    ["a quorum's copy of a held lease", { tokenFloor: 1, restores: true }, 'granted'],
  ])('%s (%j) is %s', async ([, request, expected], test) => {
    const { store } = await openStoreAndRestart(test)

    test.expect(await acquireAfterOutage(store, request)).toBe(expected)
  })

  it('a server with an append-only file grants at once', async (test) => {
    const { store } = await openStoreAndRestart(test, '--appendonly', 'yes')

    test.expect(await acquireAfterOutage(store)).toBe('granted')
  })

  it('a new store cannot tell the restart from a first start, and grants at once', async (test) => {
    const { server } = await openStoreAndRestart(test)
    const newStore = redisStore(openConnection(() => ioredis.create.standalone(server.port), test))

    test.expect(await newStore.acquire(makeAcquireRequest('k', 'a'))).toMatchObject({ is: 'granted' })
  })

  it('a quorum grants if one of three nodes has restarted, but not if two have', async (test) => {
    const servers = await Promise.all([startServer(test), startServer(test), startServer(test)])
    const nodes = await Promise.all(
      servers.map(({ port }) => openUsedStore(() => ioredis.create.standalone(port), test)),
    )
    const quorum = quorumStore(nodes, { nodeTimeoutMs: 30_000 })
    test.onTestFinished(() => quorum.close())

    await restart(servers[0])
    test.expect(await acquireAfterOutage(quorum)).toBe('granted')

    await restart(servers[1])
    test.expect(await acquireAfterOutage(quorum)).toBe('withheld')
  })
})

/** A wrapper that times calls makes every method asynchronous. */
const makeAsync = (client: RedisClient): RedisClient =>
  new Proxy(client, {
    get(target, name) {
      const member = Reflect.get(target, name)
      return typeof member === 'function' ? async (...args: unknown[]) => member.apply(target, args) : member
    },
  })

it.concurrent.for([
  ['whose nodes reconnect by themselves', { clusterNodeRetryStrategy: () => 50 }, (client: RedisClient) => client],
  ['behind an asynchronous wrapper', {}, makeAsync],
] as const)('an ioredis Cluster %s withholds grants after a restart', async ([, options, wrap], test) => {
  const cluster = await stopAfterTest(RedisCluster.start(), test)
  const client = new Cluster(
    cluster.ports.map((port) => ({ host: '127.0.0.1', port })),
    options,
  )
  client.on('error', noop)
  test.onTestFinished(() => client.disconnect())
  const store = redisStore(wrap(client))
  await acquireOrThrow(store, '{a}earlier', 'a')
  const { port } = await cluster.findSlotOwner(hashSlot('{a}'))

  await restart(cluster.nodes.find((node) => node.port === port) as RedisServer)

  test.expect(await acquireAfterOutage(store, { key: '{a}' })).toBe('withheld')
})

it.concurrent('after a failover to a young replica, a grant does not wait', async (test) => {
  const endpoint = await startAddress(test)
  const store = await openUsedStore(() => ioredis.create.standalone(endpoint.proxy.port), test)

  await endpoint.failOver()

  test.expect(await acquireAfterOutage(store)).toBe('granted')
})
