// A failover behind one address and a hung connection, with a plain client: its errors name the remedy, and the store
// replaces the connections that it has opened.
import { Redis, type RedisOptions } from 'ioredis'
import { createClient } from 'redis'
import { describe, it, type TestContext, vi } from 'vitest'
import type { CacheBackend } from '../../../../src/cache/backend/contract.js'
import { createLeases } from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { type RedisClient, redisCacheStore, redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { type RedisReplication, RedisServer, redisCli } from '../../../servers/redis.js'
import { RedisPrimaryEndpoint } from '../../../servers/redis-address.js'
import { waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { uniqueName } from '../harness.js'
import {
  captureErrorMessage,
  createLockProbe,
  expectRecovery,
  noop,
  RECOVERY_TIMEOUT_MS,
  startAddress,
  startProxy,
  waitForSuccess,
} from './recovery.js'

vi.setConfig({ maxConcurrency: 32 })

/** With these options, ioredis is ready before the server has responded, as older releases can be. */
const NO_HANDSHAKE = { enableReadyCheck: false, disableClientInfo: true }

function connect(url: string, options: RedisOptions, { onTestFinished }: TestContext): Redis {
  const client = new Redis(url, options as object).on('error', noop)
  onTestFinished(() => client.disconnect())
  return client
}

async function connectNodeRedis(options: object, { onTestFinished }: TestContext): Promise<RedisClient> {
  const client = await createClient(options).on('error', noop).connect()
  onTestFinished(() => client.destroy())
  return client
}

describe.concurrent('an application', { timeout: 4 * RECOVERY_TIMEOUT_MS }, () => {
  it('with the options that version 1.3.0 advised, locks on ioredis recover from both events', async (test) => {
    const address = await startAddress(test)
    const reconnectOnError = (error: Error) => /\b(READONLY|MOVED)\b/.test(error.message)
    const client = connect(address.url, { socketTimeout: 5_000, reconnectOnError }, test)
    await expectRecovery([address], createLockProbe(redisStore(client), test))
  })

  it('after the failover of a Cluster of one shard, the error of a default client names the remedy', async (test) => {
    const address = await startAddress(test, RedisPrimaryEndpoint.startClustered())
    const client = connect(address.url, {}, test)
    const store = redisStore(client)
    await store.inspect('connected')
    await address.failOver()
    const remedy = /pass redisConnection.*MOVED/
    test.expect(await captureErrorMessage(createLockProbe(store, test, 10_000))).toMatch(remedy)
    const cacheStore = redisCacheStore(client) as CacheBackend
    test.expect(await captureErrorMessage(() => cacheStore.read(['name']))).toMatch(remedy)
  })

  it.for([
    ['ioredis 6', 'READONLY', () => RedisPrimaryEndpoint.start()],
    ['node-redis 6', 'READONLY', () => RedisPrimaryEndpoint.start()],
    ['ioredis 6', 'MOVED', () => RedisPrimaryEndpoint.startClustered()],
  ] as const)(
    "on %s, the fence does not advise redisConnection for the application's client after %s",
    async (row, test) => {
      const [name, code, start] = row
      const address = await startAddress(test, start())
      const { client, close } = await getClientKind(name).standalone(address.proxy.port)
      test.onTestFinished(close)
      const fence = redisFence(client, { birthMark: false })
      const write = () => fence.set({ key: 'key', token: 1, claim: 'a', holder: 'a' }, '{key}:state', 'paid')
      await write()
      await address.failOver()
      const message = await captureErrorMessage(write)
      test.expect(message).toMatch(new RegExp(`repeat the work from its first read.*${code}`))
      test.expect(message).not.toMatch(/redisConnection/)
    },
  )

  it("after a timeout, the fence does not advise redisConnection for the application's client", async (test) => {
    const address = await startAddress(test)
    address.proxy.hang()
    const message = await captureErrorMessage(redisFence(connect(address.url, { commandTimeout: 100 }, test)).install)
    test.expect(message).toMatch(/gone silent, create a new client and fence/)
    test.expect(message).not.toMatch(/redisConnection/)
  })

  it.for([
    ['ioredis 6', 'pass redisConnection(() => new Redis(...))'],
    ['node-redis 6', 'pass redisConnection(() => createClient(...))'],
  ] as const)('a default client of %s is left alone, and errors name the remedy', async ([name, remedy], test) => {
    const address = await startAddress(test)
    const { client, close } = await getClientKind(name).standalone(address.proxy.port)
    test.onTestFinished(close)
    await redisStore(client).inspect('connected')
    await address.failOver()
    test
      .expect(await captureErrorMessage(createLockProbe(redisStore(client), test, 10_000)))
      .toContain(`to find the new primary, ${remedy}`)
    address.silence()
    test
      .expect(await captureErrorMessage(createLockProbe(redisStore(client), test)))
      .toContain(`gone silent, ${remedy}`)
    test.expect(address.proxy.counts.accepted).toBe(1)
  })

  it('the error after the commandTimeout of ioredis names redisConnection', async (test) => {
    const address = await startAddress(test)
    address.proxy.hang()
    const store = redisStore(connect(address.url, { commandTimeout: 100 }, test))
    test.expect(await captureErrorMessage(() => store.inspect('key'))).toMatch(/redisConnection/)
  })

  it('the error of a quorum whose connections are unresponsive names redisConnection', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const store = quorumStore(
      addresses.map(({ url }) => redisStore(connect(url, {}, test))),
      { nodeTimeoutMs: 200 },
    )
    await waitUntil('the connections', () => addresses.every(({ proxy }) => proxy.counts.accepted === 1))
    for (const { proxy } of addresses) proxy.hang()
    for (const message of await Promise.all([1, 2].map(() => captureErrorMessage(() => store.inspect('key')))))
      test.expect(message).toMatch(/redisConnection/)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    'with a default client of %s, the connection that waits for replicas is replaced after both events',
    async (name, test) => {
      const address = await startAddress(test)
      const { client, close } = await getClientKind(name).standalone(address.proxy.port)
      const store = redisStore(client as RedisClient, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      // Acquires use only that connection.
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: noop })
      await expectRecovery([address], () => leases.tryAcquire(uniqueName()))
    },
  )

  it.for<[string, (url: string, test: TestContext) => Promise<RedisClient>]>([
    ['ioredis', async (url, test) => connect(url, {}, test)],
    ['ioredis without a handshake', async (url, test) => connect(url, { ...NO_HANDSHAKE, protocol: 2 }, test)],
    ['node-redis', (url, test) => connectNodeRedis({ url }, test)],
    [
      'node-redis without a handshake',
      (url, test) => connectNodeRedis({ url, disableClientInfo: true, RESP: 2 }, test),
    ],
  ])('on %s, a slow connection for replicas is not replaced by one that never responds', async ([, open], test) => {
    const { primary } = await startAddress(test)
    const [slow, dead] = await Promise.all([startProxy(primary, test), startProxy(primary, test)])
    const target = { port: primary.port }
    const client = await open(`redis://127.0.0.1:${(await startProxy(target, test)).port}`, test)
    const store = redisStore(client, { replicas: 1 })
    test.onTestFinished(() => store.close())
    const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: noop })
    await store.inspect('connected')

    for (const proxy of [slow, dead]) proxy.hang()
    target.port = slow.port
    store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 }).catch(noop)
    await waitUntil('the first connection', () => slow.counts.accepted === 1)
    target.port = dead.port
    await waitUntil('the second connection', () => dead.counts.accepted === 1, RECOVERY_TIMEOUT_MS)
    slow.heal()
    await waitForSuccess(() => leases.tryAcquire(uniqueName()), 'on the first connection')
    await store.close()
    dead.heal()
    await waitUntil('both connections are closed', () => slow.counts.open + dead.counts.open === 0)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    'on %s, a user who may not PING gets a new connection for replicas',
    async (name, test) => {
      const address = await startAddress(test)
      await redisCli(address.primary.port, 'acl', 'setuser', 'app', 'on', '>secret', '~*', '&*', '+@all', '-ping')
      const { client, close } = await getClientKind(name).standalone(address.proxy.port, {
        username: 'app',
        password: 'secret',
      })
      const store = redisStore(client, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: noop })
      await waitForSuccess(() => leases.tryAcquire(uniqueName()), 'at first')
      address.silence()
      await waitForSuccess(() => leases.tryAcquire(uniqueName()), 'after the silence')
    },
  )

  it.for(['ioredis 6', 'node-redis 6'])(
    'with Sentinel and %s, a silent connection for replicas is replaced',
    async (name, test) => {
      const address = await startAddress(test)
      const { host, port } = address.proxy
      const sentinel = await RedisServer.startSentinel(`sentinel monitor holdfast ${host} ${port} 2`) // alone, it never fails over
      test.onTestFinished(() => sentinel.stop())
      const group = { name: 'holdfast', sentinelPorts: [sentinel.port] } as RedisReplication
      const { client, close } = await getClientKind(name).sentinel(group)
      const store = redisStore(client, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: noop })
      await waitForSuccess(() => leases.tryAcquire(uniqueName()), 'at first')
      address.silence()
      await waitForSuccess(() => leases.tryAcquire(uniqueName()), 'after the silence')
    },
  )

  it('a wait for replicas may take longer than the socketTimeout of the client', async (test) => {
    const address = await startAddress(test)
    const client = connect(address.url, { socketTimeout: 1_000 }, test)
    const store = redisStore(client, { replicas: 2, replicasTimeoutMs: 2_000 })
    test.onTestFinished(() => store.close())
    const acquire = () => store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 })
    test.expect(await captureErrorMessage(acquire)).toMatch(/2 replicas had to confirm it within 2000 ms \(\d did\)/)
  })
})
