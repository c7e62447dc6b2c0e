// A failover behind one address and a silent connection, with a client that Holdfast was given: the clients of the docs
// recover, others get an error that names the remedy, and the store replaces the connections that it has opened.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Redis, type RedisOptions } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { describe, it, type TestContext, vi } from 'vitest'
import type { Backend } from '../../../../src/cache/backend/contract.js'
import { createCache } from '../../../../src/cache/index.js'
import { messageOf } from '../../../../src/core/causes.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { ioredisAdvice } from '../../../../src/stores/redis/driver/reconnect-advice.js'
import { type RedisClient, redisCacheStore, redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { ROOT } from '../../../runner/projects.js'
import { cli, type RedisReplication, RedisServer, waitUntil } from '../../../servers/redis.js'
import { RedisAddress } from '../../../servers/redis-address.js'
import { clientKind } from '../clients.js'
import { fresh } from '../harness.js'

vi.setConfig({ maxConcurrency: 32 })

const RESUME_MS = 60_000
const quiet = () => {}
/** With these options, ioredis is ready before the server has responded, as older releases can be. */
const NO_HANDSHAKE = { enableReadyCheck: false, disableClientInfo: true }

const read = (page: string) => readFileSync(join(ROOT, 'docs', page), 'utf8')

/** The options of the first ioredis client on a page. */
const optionsOf = (page: string): RedisOptions =>
  new Function(`return ${/new Redis\([^,\n]*, (\{\n.*?\n\})\)/s.exec(read(page))?.[1]}`)()

/** Runs the Redis page's example for node-redis as printed, and returns its client. */
async function checkedClient(create: typeof createClient, url: string, { onTestFinished }: TestContext) {
  const code = /```js\n([^`]*createClient\([^`]*)```/.exec(read('stores/redis.md'))?.[1]?.replaceAll(/^import .*/gm, '')
  const sleep = (ms: number, value: unknown) => new Promise((resolve) => setTimeout(resolve, ms, value))
  const scope = { createClient: create, sleep, process: { env: { REDIS_URL: url } }, console: { error: quiet } }
  const run = new Function(...Object.keys(scope), `return (async () => {${code}; return { redis, checks }})()`)
  const { redis, checks } = await run(...Object.values(scope))
  onTestFinished(() => {
    clearInterval(checks)
    redis.destroy()
  })
  return redis as ReturnType<typeof createClient>
}

async function startAddress({ onTestFinished }: TestContext, starting = RedisAddress.start()): Promise<RedisAddress> {
  const address = await starting
  onTestFinished(() => address.stop())
  return address
}

async function startServer({ onTestFinished }: TestContext): Promise<RedisServer> {
  const server = await RedisServer.start()
  onTestFinished(() => server.stop())
  return server
}

async function startProxy(target: { readonly port: number }, { onTestFinished }: TestContext): Promise<TcpProxy> {
  const proxy = await tcpProxy(target)
  onTestFinished(() => proxy.close())
  return proxy
}

function connect(url: string, options: RedisOptions, { onTestFinished }: TestContext, Client = Redis): Redis {
  const client = new Client(url, options as object).on('error', quiet)
  onTestFinished(() => client.disconnect())
  return client
}

async function connectNodeRedis(options: object, { onTestFinished }: TestContext): Promise<RedisClient> {
  const client = await createClient(options).on('error', quiet).connect()
  onTestFinished(() => client.destroy())
  return client
}

/** Returns a function that takes a new lock. */
function lockerOn(store: LeaseStore, { onTestFinished }: TestContext, callTimeoutMs = 1_000): () => Promise<unknown> {
  const leases = createLeases({ store, callTimeoutMs, onEvent: quiet })
  onTestFinished(() => leases.close().catch(quiet))
  return () => leases.tryAcquire(fresh()).then((lease) => lease?.release())
}

const succeeds = (work: () => Promise<unknown>, when: string) =>
  waitUntil(
    `work succeeds ${when}`,
    () =>
      work().then(
        (result) => result !== false,
        () => false,
      ),
    RESUME_MS,
  )

async function expectRecovery(addresses: readonly RedisAddress[], work: () => Promise<unknown>): Promise<void> {
  const works = (when: string) => succeeds(work, when)
  await works('at first')
  await Promise.all(addresses.map((address) => address.failOver()))
  await works('after the failover')
  for (const address of addresses) address.silence()
  await works('after the silence')
}

const messageOfFailure = (work: () => Promise<unknown>) => work().then(() => 'no error', messageOf)

describe.concurrent('an application', { timeout: 4 * RESUME_MS }, () => {
  it.for([
    ['ioredis 6', Redis],
    ['ioredis 5', Redis5 as unknown as typeof Redis],
  ] as const)('with the options of the Redis page, locks on %s recover from both events', async ([, Client], test) => {
    const address = await startAddress(test)
    const client = connect(address.url, optionsOf('stores/redis.md'), test, Client)
    await expectRecovery([address], lockerOn(redisStore(client), test))
  })

  it('with the options of the Redis page, locks recover from both events in a Cluster of one shard', async (test) => {
    const address = await startAddress(test, RedisAddress.clustered())
    const client = connect(address.url, optionsOf('stores/redis.md'), test)
    await expectRecovery([address], lockerOn(redisStore(client), test))
  })

  it('after the failover of a Cluster of one shard, the error of a default client names the remedy', async (test) => {
    const address = await startAddress(test, RedisAddress.clustered())
    const client = connect(address.url, {}, test)
    const store = redisStore(client)
    await store.inspect('connected')
    await address.failOver()
    const remedy = /its own client.*reconnectOnError.*MOVED/
    test.expect(await messageOfFailure(lockerOn(store, test, 10_000))).toMatch(remedy)
    const cacheStore = redisCacheStore(client) as Backend
    test.expect(await messageOfFailure(() => cacheStore.read(['name']))).toMatch(remedy)
  })

  it.for([
    ['ioredis 6', 'READONLY', () => RedisAddress.start()],
    ['node-redis 6', 'READONLY', () => RedisAddress.start()],
    ['ioredis 6', 'MOVED', () => RedisAddress.clustered()],
  ] as const)("on %s, the fence advises no option for the application's client after %s", async (row, test) => {
    const [name, code, start] = row
    const address = await startAddress(test, start())
    const { client, close } = await clientKind(name).standalone(address.proxy.port)
    test.onTestFinished(close)
    const fence = redisFence(client, { birthMark: false })
    const write = () => fence.set({ key: 'key', token: 1, claim: 'a', holder: 'a' }, '{key}:state', 'paid')
    await write()
    await address.failOver()
    const message = await messageOfFailure(write)
    test.expect(message).toMatch(new RegExp(`repeat the work from its first read.*${code}`))
    test.expect(message).not.toMatch(/reconnectOnError|socketTimeout|its own client/)
  })

  it("after a timeout, the fence advises no option for the application's client", async (test) => {
    const address = await startAddress(test)
    address.proxy.hang()
    const message = await messageOfFailure(redisFence(connect(address.url, { commandTimeout: 100 }, test)).install)
    test.expect(message).toMatch(/gone silent, create a new client and fence/)
    test.expect(message).not.toMatch(/socketTimeout|its own client/)
  })

  it.for(['stores/redis.md', 'stores/quorum.md'])(
    'the client of %s reconnects only for the whole words',
    (page, test) => {
      const { reconnectOnError } = optionsOf(page)
      const messages = ['READONLY You cannot write', 'ERR script: -MOVED 1 a:1', 'ITEM_REMOVED', 'READONLY_ACCOUNT']
      test.expect(messages.map((message) => reconnectOnError?.(new Error(message)))).toEqual([true, true, false, false])
      test.expect(ioredisAdvice({}, false).afterFailover).toContain(String(reconnectOnError))
    },
  )

  it('with the options of the quorum page, locks recover from both events on all nodes', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const nodes = addresses.map(({ url }) => redisStore(connect(url, optionsOf('stores/quorum.md'), test)))
    await expectRecovery(addresses, lockerOn(quorumStore(nodes), test))
  })

  it('with the options of the Redis page, values are cached again after both events', async (test) => {
    const address = await startAddress(test)
    const store = redisCacheStore(connect(address.url, optionsOf('stores/redis.md'), test))
    const cache = createCache({ store, onEvent: quiet })
    test.onTestFinished(() => cache.close())
    let loads = 0
    const rows = cache.namespace('rows', { load: (_: string) => ++loads })
    await expectRecovery([address], async () => {
      const key = fresh()
      const first = await rows.get(key)
      return first === (await rows.get(key))
    })
  })

  it.for([
    ['ioredis 6', /its own client.*reconnectOnError/, /its own client of ioredis 5\.4\.2.*socketTimeout: 5000/],
    ['node-redis 6', /its own client.*connect it again/, /its own client.*connect it again.*5\.4\.2/],
  ] as const)('a default client of %s is left alone, and errors name the remedy', async (row, test) => {
    const [name, afterFailover, afterSilence] = row
    const address = await startAddress(test)
    const { client, close } = await clientKind(name).standalone(address.proxy.port)
    test.onTestFinished(close)
    await redisStore(client).inspect('connected')
    await address.failOver()
    test.expect(await messageOfFailure(lockerOn(redisStore(client), test, 10_000))).toMatch(afterFailover)
    address.silence()
    test.expect(await messageOfFailure(lockerOn(redisStore(client), test))).toMatch(afterSilence)
    test.expect(address.proxy.counts.accepted).toBe(1)
  })

  it('the error after the commandTimeout of ioredis names socketTimeout', async (test) => {
    const address = await startAddress(test)
    address.proxy.hang()
    const store = redisStore(connect(address.url, { commandTimeout: 100 }, test))
    test.expect(await messageOfFailure(() => store.inspect('key'))).toMatch(/socketTimeout/)
  })

  it('the error of a quorum whose connections are silent names socketTimeout', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const store = quorumStore(
      addresses.map(({ url }) => redisStore(connect(url, {}, test))),
      { nodeTimeoutMs: 200 },
    )
    await waitUntil('the connections', () => addresses.every(({ proxy }) => proxy.counts.accepted === 1))
    for (const { proxy } of addresses) proxy.hang()
    for (const message of await Promise.all([1, 2].map(() => messageOfFailure(() => store.inspect('key')))))
      test.expect(message).toMatch(/socketTimeout/)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    'with a default client of %s, the connection that waits for replicas is replaced after both events',
    async (name, test) => {
      const address = await startAddress(test)
      const { client, close } = await clientKind(name).standalone(address.proxy.port)
      const store = redisStore(client as RedisClient, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      // Acquires use only that connection.
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: quiet })
      await expectRecovery([address], () => leases.tryAcquire(fresh()))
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
    const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: quiet })
    await store.inspect('connected')

    for (const proxy of [slow, dead]) proxy.hang()
    target.port = slow.port
    store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 }).catch(quiet)
    await waitUntil('the first connection', () => slow.counts.accepted === 1)
    target.port = dead.port
    await waitUntil('the second connection', () => dead.counts.accepted === 1, RESUME_MS)
    slow.heal()
    await succeeds(() => leases.tryAcquire(fresh()), 'on the first connection')
    await store.close()
    dead.heal()
    await waitUntil('both connections are closed', () => slow.counts.open + dead.counts.open === 0)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    'on %s, a user who may not PING gets a new connection for replicas',
    async (name, test) => {
      const address = await startAddress(test)
      await cli(address.primary.port, 'acl', 'setuser', 'app', 'on', '>secret', '~*', '&*', '+@all', '-ping')
      const { client, close } = await clientKind(name).standalone(address.proxy.port, {
        username: 'app',
        password: 'secret',
      })
      const store = redisStore(client, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: quiet })
      await succeeds(() => leases.tryAcquire(fresh()), 'at first')
      address.silence()
      await succeeds(() => leases.tryAcquire(fresh()), 'after the silence')
    },
  )

  it.for(['ioredis 6', 'node-redis 6'])(
    'with Sentinel and %s, a silent connection for replicas is replaced',
    async (name, test) => {
      const address = await startAddress(test)
      const { host, port } = address.proxy
      const sentinel = await RedisServer.sentinel(`sentinel monitor holdfast ${host} ${port} 2`) // alone, it never fails over
      test.onTestFinished(() => sentinel.stop())
      const group = { name: 'holdfast', sentinelPorts: [sentinel.port] } as RedisReplication
      const { client, close } = await clientKind(name).sentinel(group)
      const store = redisStore(client, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: quiet })
      await succeeds(() => leases.tryAcquire(fresh()), 'at first')
      address.silence()
      await succeeds(() => leases.tryAcquire(fresh()), 'after the silence')
    },
  )

  it('a wait for replicas may take longer than the socketTimeout of the client', async (test) => {
    const address = await startAddress(test)
    const client = connect(address.url, { socketTimeout: 1_000 }, test)
    const store = redisStore(client, { replicas: 2, replicasTimeoutMs: 2_000 })
    test.onTestFinished(() => store.close())
    const acquire = () => store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 })
    test.expect(await messageOfFailure(acquire)).toMatch(/2 replicas had to confirm it within 2000 ms \(\d did\)/)
  })
})

describe.concurrent('the check of the Redis page', { timeout: 4 * RESUME_MS }, () => {
  const clients = [
    ['node-redis 6', createClient],
    ['node-redis 5', createClient5 as unknown as typeof createClient],
  ] as const

  it.for(clients)('%s: recovers from a failover and from a silent connection', async ([, create], test) => {
    const address = await startAddress(test)
    await expectRecovery([address], lockerOn(redisStore(await checkedClient(create, address.url, test)), test))
  })

  it.for(clients)(
    '%s: recovers if the address moves only after several new connections have got no response',
    async ([, create], test) => {
      const [old, next] = await Promise.all([startServer(test), startServer(test)])
      const target = { port: old.port }
      const proxy = await startProxy(target, test)
      const lock = lockerOn(redisStore(await checkedClient(create, `redis://127.0.0.1:${proxy.port}`, test)), test)
      await succeeds(lock, 'at first')
      await old.freeze()
      await waitUntil('two new connections', () => proxy.counts.accepted >= 3, RESUME_MS)
      target.port = next.port
      await succeeds(lock, 'after the address has moved')
      // A forgotten connection would pass its late replies to the client's current commands.
      old.thaw()
      await waitUntil('only one connection is open', () => proxy.counts.open === 1)
    },
  )

  it.for(clients)(
    '%s: leaves the client open while the server is down, and recovers with one connection',
    async ([, create], test) => {
      const server = await startServer(test)
      const client = await checkedClient(create, `redis://127.0.0.1:${server.port}`, test)
      const lock = lockerOn(redisStore(client), test)
      await succeeds(lock, 'at first')
      const seen = { reconnecting: 0, end: 0 }
      client.on('reconnecting', () => seen.reconnecting++).on('end', () => seen.end++)
      await server.kill()
      // The client retries twice a second, so these attempts take longer than one check.
      await waitUntil('18 attempts', () => seen.reconnecting >= 18, RESUME_MS)
      test.expect([client.isOpen, seen.end]).toEqual([true, 0])
      await server.start()
      await succeeds(lock, 'after the restart')
      await waitUntil('only one other connection', async () =>
        /clients:2\b/.test(await cli(server.port, 'info', 'clients')),
      )
    },
  )

  it.for(clients)('%s: a wait for replicas may take longer than the socketTimeout', async ([, create], test) => {
    const client = await checkedClient(create, (await startAddress(test)).url, test)
    const store = redisStore(client, { replicas: 2, replicasTimeoutMs: 6_000 })
    test.onTestFinished(() => store.close())
    const acquire = () => store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 })
    test.expect(await messageOfFailure(acquire)).toMatch(/2 replicas had to confirm it within 6000 ms \(\d did\)/)
  })
})
