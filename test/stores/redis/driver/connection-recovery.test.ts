// With `redisConnection` and clients without options, work resumes after each kind of failover and after a hang.
import { connect, createServer } from 'node:net'
import { describe, it, type TestContext, vi } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { systemClock } from '../../../../src/core/clock.js'
import { once } from '../../../../src/idempotency/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { type RedisConnection, redisCacheStore, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { UNRESPONSIVE_AFTER_MS } from '../../../../src/stores/shared/connection-replacer.js'
import { freePort } from '../../../servers/ports.js'
import { RedisCluster, RedisReplication, type RedisServer, redisCli } from '../../../servers/redis.js'
import { RedisPrimaryEndpoint } from '../../../servers/redis-address.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'
import { HOUR_MS, makeAcquireRequest, uniqueName } from '../harness.js'
import {
  createLeasesWithoutPolling,
  createLockProbe,
  expectRecovery,
  noop,
  openConnection,
  RECOVERY_TIMEOUT_MS,
  startAddress,
  startProxy,
  startServer,
  stopAfterTest,
  waitForSuccess,
} from './recovery.js'

vi.setConfig({ maxConcurrency: 32 })

const LIBRARIES = ['ioredis 6', 'node-redis 6']

const connectionTo = (name: string, port: number, test: TestContext) =>
  openConnection(() => getClientKind(name).create.standalone(port), test)

/** Returns a function that takes a lock, calls `once` and caches a value. It returns false after a miss. */
function allFeaturesOn(storeRedis: RedisConnection, test: TestContext, tag = ''): () => Promise<boolean> {
  const lock = createLockProbe(redisStore(storeRedis, { prefix: `${tag}lock:` }), test)
  const records = redisRecords(storeRedis, { prefix: `${tag}record:` })
  const cache = createCache({ store: redisCacheStore(storeRedis), onEvent: noop })
  test.onTestFinished(() => cache.close().catch(noop))
  let loads = 0
  const rows = cache.namespace('rows', { load: (_: string) => ++loads })
  return async () => {
    const key = uniqueName()
    await lock()
    await once(records, { key, fingerprint: 'same', callTimeoutMs: 1_000 }, () => true)
    const first = await rows.get(key)
    return first === (await rows.get(key))
  }
}

/** A proxy on which each connection uploads `bytesPerSecond`. */
async function slowUplink(port: number, bytesPerSecond: number, test: TestContext) {
  const uplink = { port: await freePort(), bytes: 0 }
  const server = createServer((near) => {
    const far = connect(port, '127.0.0.1')
    far.pipe(near)
    near.on('data', (chunk) => {
      uplink.bytes += chunk.length
      near.pause()
      systemClock.setTimer((chunk.length / bytesPerSecond) * 1_000, () => {
        far.write(chunk)
        near.resume()
      })
    })
    near.on('error', noop).on('close', () => far.destroy())
    far.on('error', noop)
  }).listen(uplink.port, '127.0.0.1')
  test.onTestFinished(() => void server.close())
  return uplink
}

describe.concurrent('redisConnection', { timeout: 4 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(clientKinds)(
    '$name: all features resume after a failover at one address and after silence',
    async (kind, test) => {
      const address = await startAddress(test)
      await expectRecovery([address], allFeaturesOn(connectionTo(kind.name, address.proxy.port, test), test))
    },
  )

  it.for(LIBRARIES)(
    '%s: locks resume after both events in a Cluster of one shard at one address',
    async (name, test) => {
      const address = await startAddress(test, RedisPrimaryEndpoint.startClustered())
      await expectRecovery([address], createLockProbe(redisStore(connectionTo(name, address.proxy.port, test)), test))
    },
  )

  it('a quorum resumes after both events on all its nodes', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const nodes = addresses.map(({ proxy }) => redisStore(connectionTo('ioredis 6', proxy.port, test)))
    await expectRecovery(addresses, createLockProbe(quorumStore(nodes), test))
  })

  it.for(LIBRARIES)('%s: after a failover, a release wakes a waiter that had subscribed before', async (name, test) => {
    const address = await startAddress(test)
    const storeRedis = connectionTo(name, address.proxy.port, test)
    const lease = await createLeasesWithoutPolling(storeRedis).acquire('key')
    const waiting = createLeasesWithoutPolling(storeRedis).acquire('key')
    const isSubscribed = async () => (await redisCli(address.primary.port, 'pubsub', 'channels')) !== ''
    await waitUntil('the subscription', isSubscribed)
    await address.failOver()
    await waitForSuccess(createLockProbe(redisStore(storeRedis), test), 'after the failover')
    await waitUntil('the subscription on the new primary', isSubscribed)
    await lease.release()
    test.expect((await waiting).token).toBeGreaterThan(lease.token)
  })

  it.for(LIBRARIES)('%s: a command that waits for a hung first connection runs on the next', async (name, test) => {
    const [hung, healthy] = await Promise.all([startServer(test), startServer(test)])
    await hung.freeze()
    const target = { port: hung.port }
    const proxy = await startProxy(target, test)
    const acquiring = redisStore(connectionTo(name, proxy.port, test)).acquire(makeAcquireRequest('key', 'a'))
    await waitUntil('the first connection', () => proxy.counts.accepted === 1)
    target.port = healthy.port
    test.expect(await acquiring).toMatchObject({ is: 'granted' })
  })

  it.for(LIBRARIES)('%s: a command on a hung connection is rejected, and is not resent', async (name, test) => {
    const server = await startServer(test)
    const proxy = await startProxy(server, test)
    const store = redisStore(connectionTo(name, proxy.port, test))
    await store.inspect('connected')
    proxy.halfOpen('server')
    await test.expect(store.acquire(makeAcquireRequest('key', 'a'))).rejects.toMatchObject({ outcome: 'unknown' })
    test.expect(await store.inspect('key')).toBeNull()
  })

  it.for(['ioredis 5', 'ioredis 6'])(
    '%s: locks resume after a replaced client has lost the first call',
    async (name, test) => {
      const server = await startServer(test)
      const proxy = await startProxy(server, test)
      const ports = [proxy.port]
      const storeRedis = openConnection(() => getClientKind(name).create.standalone(ports.pop() ?? server.port), test)
      await redisRecords(storeRedis).inspect('connected')
      const lock = createLockProbe(redisStore(storeRedis), test)
      proxy.swallowReplies()
      // On a slow machine, the client can already have been replaced, so that this call bypasses the proxy.
      const settled = vi.fn()
      lock().then(settled, settled)
      await waitUntil('the first call', () => proxy.counts.bytesSwallowed > 0 || settled.mock.calls.length > 0)
      proxy.cut() // The client connects again, but never becomes ready.
      await waitForSuccess(lock, 'on the next client')
    },
  )

  it('ioredis 5: a command that waits for a client to reconnect is rejected when that client is replaced', async (test) => {
    const [first, second] = await Promise.all([startServer(test), startServer(test)])
    const ports = [first.port]
    const create = () =>
      getClientKind('ioredis 5').create.standalone(ports.pop() ?? second.port, { maxRetriesPerRequest: null })
    const store = redisStore(openConnection(create, test))
    await store.inspect('connected')
    await first.kill()
    await test.expect(store.inspect('key')).rejects.toThrow('Connection is closed')
  })

  it.for<[string, object]>([
    ['ioredis 6', { retryStrategy: null }],
    ['node-redis 6', { socket: { reconnectStrategy: false } }],
  ])('%s: a client that has given up is replaced', async ([name, options], test) => {
    const server = await startServer(test)
    const lock = createLockProbe(
      redisStore(openConnection(() => getClientKind(name).create.standalone(server.port, options), test)),
      test,
    )
    await waitForSuccess(lock, 'at first')
    await server.kill()
    await server.start()
    await waitForSuccess(lock, 'after the restart')
  })

  it.for(LIBRARIES)('%s: a large result whose upload takes over 5 seconds is sent once', async (name, test) => {
    const result = 'x'.repeat(900_000)
    const uplink = await slowUplink(
      (await startServer(test)).port,
      result.length / (UNRESPONSIVE_AFTER_MS / 1_000 + 1),
      test,
    )
    const storeRedis = connectionTo(name, uplink.port, test)
    const records = redisRecords(storeRedis)
    const options = { fingerprint: 'same', callTimeoutMs: RECOVERY_TIMEOUT_MS, ttlMs: HOUR_MS }
    await once(records, { ...options, key: 'small' }, () => 'loads the scripts')
    await once(records, { ...options, key: 'large' }, () => result)
    test.expect(await once(records, { ...options, key: 'large' }, () => 'ran again')).toBe(result)
    test.expect(uplink.bytes).toBeLessThan(2 * result.length)
    await createLockProbe(redisStore(storeRedis), test, RECOVERY_TIMEOUT_MS)()
  })

  it.for(LIBRARIES)(
    '%s: with Sentinel, all features resume after the host of the primary is lost',
    async (name, test) => {
      const replication = await stopAfterTest(RedisReplication.start(), test)
      const [primary, replica] = replication.servers as [RedisServer, RedisServer]
      const work = allFeaturesOn(
        openConnection(() => getClientKind(name).create.sentinel(replication), test),
        test,
      )
      await waitForSuccess(work, 'at first')
      await primary.freeze()
      await Promise.all([replication.failOverTo(replica), waitForSuccess(work, 'after the failover')])
    },
  )

  it.for(LIBRARIES)('%s: in a Cluster, all features resume after the host of a primary is lost', async (name, test) => {
    const cluster = await stopAfterTest(RedisCluster.start({ replicas: true }), test)
    const { node, replica } = await cluster.findShard(hashSlot('{lost}'))
    const work = allFeaturesOn(
      openConnection(() => getClientKind(name).create.cluster(cluster), test),
      test,
      '{lost}',
    )
    await waitForSuccess(work, 'at first')
    await node.freeze()
    await Promise.all([cluster.failOverTo(replica, node), waitForSuccess(work, 'after the failover')])
  })

  it('node-redis: a Cluster client whose nodes were all down at the start is replaced', async (test) => {
    const cluster = await stopAfterTest(RedisCluster.start(), test)
    const seeds = [{ ports: [await freePort()] }]
    const create = () => getClientKind('node-redis 6').create.cluster(seeds.pop() ?? cluster)
    test
      .expect(await redisStore(openConnection(create, test)).acquire(makeAcquireRequest('key', 'a')))
      .toMatchObject({ is: 'granted' })
  })
})
