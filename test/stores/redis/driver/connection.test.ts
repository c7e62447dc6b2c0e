// What `redisConnection` accepts, when it connects and closes, and what its errors say.
import { inspect } from 'node:util'
import { Cluster, Redis } from 'ioredis'
import { createClient, createCluster } from 'redis'
import { describe, it, type TestContext, vi } from 'vitest'
import { type CacheEvent, createCache } from '../../../../src/cache/index.js'
import { systemClock } from '../../../../src/core/clock.js'
import { once } from '../../../../src/idempotency/index.js'
import { createLeases } from '../../../../src/index.js'
import { manageClient } from '../../../../src/stores/redis/driver/managed-client.js'
import {
  type RedisClient,
  redisCacheStore,
  redisConnection,
  redisFence,
  redisRecords,
  redisStore,
} from '../../../../src/stores/redis/index.js'
import { freePort } from '../../../servers/ports.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS } from '../harness.js'
import {
  captureErrorMessage,
  createLockProbe,
  noop,
  openConnection,
  RECOVERY_TIMEOUT_MS,
  startAddress,
  startProxy,
  startServer,
  stopAfterTest,
  waitForSuccess,
} from './recovery.js'

vi.setConfig({ maxConcurrency: 16 })

const PASSWORD = 'hunter2'
const printed = (value: unknown) => inspect(value, { depth: 9, showHidden: true })

/** The first error of a lock, of `once` and of the cache, each on its own connection. */
async function firstErrors(create: () => RedisClient, test: TestContext): Promise<string[]> {
  const [forLock, forOnce, forCache] = [1, 2, 3].map(() => openConnection(create, test))
  const events: CacheEvent[] = []
  const store = redisCacheStore(forCache as never)
  const cache = createCache({ store, storeTimeoutMs: 3_000, onEvent: (event) => events.push(event) })
  test.onTestFinished(() => cache.close().catch(noop))
  const errors = await Promise.all([
    createLockProbe(redisStore(forLock as never), test, 3_000)().catch((error) => error),
    once(redisRecords(forOnce as never), { key: 'key', fingerprint: 'same', callTimeoutMs: 3_000 }, noop).catch(
      (error) => error,
    ),
    cache
      .namespace('rows', { load: () => 1 })
      .get(1)
      .then(() => events.find((event) => event.type === 'store-down')?.cause),
  ])
  test.expect(printed([errors, forLock])).not.toContain(PASSWORD)
  return errors.map((error) => String(error?.message))
}

/** On a busy machine, a call can time out before its client has learnt the cause. So the calls are repeated. */
async function expectFirstErrors(create: () => RedisClient, cause: string | RegExp, test: TestContext): Promise<void> {
  let messages: string[] = []
  const endMonoMs = systemClock.monoMs() + RECOVERY_TIMEOUT_MS
  do messages = await firstErrors(create, test)
  while (!messages.every((message) => message.match(cause)) && systemClock.monoMs() < endMonoMs)
  for (const message of messages) test.expect(message).toMatch(cause)
}

describe.concurrent('redisConnection', { timeout: 2 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(clientKinds)('$name: a connected client is refused, and stays open', async (kind, test) => {
    const { client, close } = await kind.standalone((await startServer(test)).port)
    test.onTestFinished(close)
    await acquireOrThrow(redisStore(client), 'before', 'a')
    test.expect(() => redisConnection(client as never)).toThrow('create must be a function that returns a new client')
    test.expect(() => redisConnection(() => client)).toThrow('already in use')
    await acquireOrThrow(redisStore(client), 'after', 'a')
  })

  it('a client that was returned before, a promise and a URL are refused', (test) => {
    const client = createClient()
    openConnection(() => client, test)
    test.expect(() => redisConnection(() => client)).toThrow('already in use')
    test.expect(() => redisConnection((async () => createClient()) as never)).toThrow('do not call connect()')
    const url = `redis://:${PASSWORD}@localhost` as never
    test.expect(() => redisConnection(url)).toThrow(/must be a function.*:\*\*\*@/)
    test.expect(() => redisStore(url)).toThrow(/redisConnection.*:\*\*\*@/)
    test.expect(() => redisStore((() => createClient()) as never)).toThrow('redisConnection')
  })

  it('the error of an invalid URL shows no password', async (test) => {
    const creating = async () => redisConnection(() => createClient({ url: `redis://:${PASSWORD}@host:port` }))
    const error = await creating().catch((error) => error)
    test.expect(printed(error)).toMatch(/Invalid URL/)
    test.expect(printed(error)).not.toContain(PASSWORD)
  })

  it('the fence refuses a connection, and the cache refuses one that reads from replicas', (test) => {
    test.expect(() => redisFence(openConnection(() => createClient(), test) as never)).toThrow('can lose updates')
    const storeRedis = openConnection(() => new Cluster([], { lazyConnect: true, scaleReads: 'slave' }), test)
    test.expect(() => redisCacheStore(storeRedis)).toThrow('must read from the primary')
  })

  it.for<[string, object]>([
    ['ioredis 6', { lazyConnect: true, enableOfflineQueue: false }],
    ['node-redis 6', { disableOfflineQueue: true }],
  ])('%s: the first command connects the client, and waits for it without an offline queue', async (row, test) => {
    const { port } = await startServer(test)
    const client = getClientKind(row[0]).create.standalone(port, row[1])
    const connect = vi.spyOn(client as { connect(): unknown }, 'connect')
    const records = redisRecords(openConnection(() => client, test))
    await redisCli(port, 'ping')
    test.expect(connect).not.toHaveBeenCalled()
    test
      .expect(
        await once(
          records,
          { key: 'key', fingerprint: 'same', ttlMs: HOUR_MS, callTimeoutMs: RECOVERY_TIMEOUT_MS },
          () => 1,
        ),
      )
      .toBe(1)
  })

  it('node-redis: a second wait for the first connection does not connect the client again', async (test) => {
    const client = createClient({ url: `redis://127.0.0.1:${(await startServer(test)).port}` })
    const connect = vi.spyOn(client, 'connect')
    const created = manageClient(client, { onError: noop, onReady: noop })
    test.onTestFinished(() => created.close())
    await Promise.all([created.connect(), created.connect()])
    test.expect(connect).toHaveBeenCalledOnce()
  })

  it.for(clientKinds)('$name: close ends all connections, and later calls say so', async (kind, test) => {
    const server = await startServer(test)
    const proxy = await startProxy(server, test)
    const storeRedis = redisConnection(() => kind.create.standalone(proxy.port))
    const store = redisStore(storeRedis)
    await acquireOrThrow(store, 'key', 'a')
    const leases = createLeases({ store, onEvent: noop })
    test.onTestFinished(() => leases.close().catch(noop))
    leases.acquire('key', { waitMs: HOUR_MS }).catch(noop)
    await waitUntil('the subscription', async () => (await redisCli(server.port, 'pubsub', 'channels')) !== '')
    storeRedis.close()
    storeRedis.close()
    await waitUntil('no open connection', () => proxy.counts.open === 0)
    await test.expect(store.inspect('key')).rejects.toThrow('close it after leases, records and caches')
  })

  it('close rejects the commands that wait for the first connection', async (test) => {
    const port = await freePort()
    const storeRedis = redisConnection(() => new Redis(port, '127.0.0.1'))
    const inspecting = redisStore(storeRedis).keptForMs()
    storeRedis.close()
    await test.expect(inspecting).rejects.toMatchObject({ outcome: 'none', message: /has been closed/ })
  })

  it.for(clientKinds)('$name: after a wrong port, the first errors say so', async (kind, test) => {
    const port = await freePort()
    await expectFirstErrors(
      () => kind.create.standalone(port, { password: PASSWORD }),
      `ECONNREFUSED 127.0.0.1:${port}`,
      test,
    )
  })

  it.for(clientKinds)('$name: after a wrong password, the first errors say so', async (kind, test) => {
    const { port } = await startServer(test, '--requirepass', 'right')
    await expectFirstErrors(
      () => kind.create.standalone(port, { password: PASSWORD }),
      /password is wrong.*WRONGPASS/,
      test,
    )
  })

  it.for<[string, (port: number) => RedisClient]>([
    ['ioredis', (port) => new Cluster([{ host: '127.0.0.1', port }], { redisOptions: { password: PASSWORD } })],
    [
      'node-redis',
      (port) => createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], defaults: { password: PASSWORD } }),
    ],
  ])('%s: after a wrong password for a Cluster, the first errors say so', async ([, create], test) => {
    const { port } = await stopAfterTest(RedisServer.startSingleNodeCluster('--requirepass', 'right'), test)
    await expectFirstErrors(() => create(port), 'WRONGPASS', test)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    '%s: after a wrong port of Sentinel, the first errors say so',
    async (name, test) => {
      const group = { name: 'holdfast', sentinelPorts: [await freePort()] }
      await expectFirstErrors(
        () => getClientKind(name).create.sentinel(group),
        `127.0.0.1:${group.sentinelPorts[0]}`,
        test,
      )
    },
  )

  it.for(['ioredis 6', 'node-redis 6'])('%s: while the server is down, errors name the cause', async (name, test) => {
    const server = await startServer(test)
    const options = { maxRetriesPerRequest: 1, disableOfflineQueue: true }
    const store = redisStore(openConnection(() => getClientKind(name).create.standalone(server.port, options), test))
    await store.inspect('connected')
    await server.kill()
    await waitUntil('the cause', async () => /ECONNREFUSED/.test(await captureErrorMessage(() => store.inspect('key'))))
    await server.start()
    await waitForSuccess(() => store.inspect('key'), 'after the restart')
  })

  it.for(clientKinds)('$name: a missing database is named, and no other is used in its place', async (kind, test) => {
    const { port } = await startServer(test, '--databases', '1')
    await expectFirstErrors(
      () => kind.create.standalone(port, { db: 3, database: 3 }),
      'DB index is out of range',
      test,
    )
    test.expect(await redisCli(port, 'dbsize')).toBe('0')
  })

  it('if the function returns its first client again, the errors after a failover say so', async (test) => {
    const address = await startAddress(test)
    const client = new Redis(address.url)
    const lock = createLockProbe(redisStore(openConnection(() => client, test)), test, RECOVERY_TIMEOUT_MS)
    await lock()
    await address.failOver()
    const reason = /the function passed to redisConnection failed: create must return a new client/
    await waitUntil('the reason', async () => reason.test(await captureErrorMessage(lock)))
  })
})
