// The command replaces its connections after a failover behind one address, and when they stop responding.
import { once } from 'node:events'
import { mkdirSync, symlinkSync } from 'node:fs'
import { Redis } from 'ioredis'
import postgres from 'postgres'
import { describe, it, type TestContext, vi } from 'vitest'
import { openPostgres } from '../../../src/cli/stores/postgres/client.js'
import type { PostgresPool } from '../../../src/cli/stores/postgres/pool.js'
import { replacingPool } from '../../../src/cli/stores/postgres/replacing-pool.js'
import { parsePostgresUrl } from '../../../src/cli/stores/postgres/url.js'
import { openRedis } from '../../../src/cli/stores/redis/client.js'
import { parseRedisUrl } from '../../../src/cli/stores/redis/open.js'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { createDriver } from '../../../src/stores/redis/driver/client.js'
import { type OwnedClient, ReplacingDriver } from '../../../src/stores/redis/driver/replacing-driver.js'
import { redisStore } from '../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { ROOT } from '../../runner/projects.js'
import { SOAK } from '../../runner/soak.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer, redisCli } from '../../servers/redis.js'
import { RedisPrimaryEndpoint } from '../../servers/redis-address.js'
import { waitUntil } from '../../servers/waiting.js'
import { findOldClientFolder } from '../../stores/older-clients.js'
import { getClientKind } from '../../stores/redis/clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../../stores/redis/harness.js'
import { createWorkspace } from '../harness.js'

vi.setConfig({ maxConcurrency: 8 })

const RESUME_MS = 60_000

interface Client {
  readonly name: string
  readonly isOldest?: boolean
}

const oldest = (...names: string[]): Client[] => (SOAK ? names.map((name) => ({ name, isOldest: true })) : [])

/** Starts `holdfast schedule` in a project with one client. Resolves with a function that waits for new runs. */
async function scheduleWith({ name, isOldest }: Client, url: string, { onTestFinished }: TestContext) {
  const at = createWorkspace(onTestFinished)
  mkdirSync(at.file('node_modules'))
  symlinkSync(isOldest ? findOldClientFolder(name) : `${ROOT}/node_modules/${name}`, at.file(`node_modules/${name}`))
  const worker = at.start('schedule', 'job', '--every', '1s', '--ttl', '4s', '--store', url, '--', 'echo', 'run')
  const runs = () => worker.stdout().split('\n').length - 1
  const runsAgain = async () => {
    const before = runs()
    // One run may have begun earlier.
    await waitUntil('the job runs', () => runs() >= before + 2, RESUME_MS).catch((error: Error) => {
      throw new Error(`${error.message}\n${worker.stderr()}`)
    })
  }
  await runsAgain()
  return { runsAgain, stderr: worker.stderr }
}

async function startAddress(
  { onTestFinished }: TestContext,
  starting = RedisPrimaryEndpoint.start(),
): Promise<RedisPrimaryEndpoint> {
  const address = await starting
  onTestFinished(() => address.stop())
  return address
}

describe.concurrent('holdfast schedule', { timeout: 4 * RESUME_MS }, () => {
  const redisClients: Client[] = [{ name: 'ioredis' }, { name: 'redis' }, ...oldest('ioredis', 'iovalkey', 'redis')]

  it.for(redisClients)('with %o, runs again after a failover and an unresponsive connection', async (client, test) => {
    const address = await startAddress(test)
    const { runsAgain, stderr } = await scheduleWith(client, address.url, test)
    await address.failOver()
    await runsAgain()
    address.silence()
    await runsAgain()
    // The user of the command cannot set options of the client.
    test.expect(stderr()).not.toMatch(/reconnectOnError|socketTimeout/)
  })

  it.for(redisClients.slice(0, SOAK ? undefined : 1))(
    'with %o, runs again after the failover of a Cluster of one shard behind one address',
    async (client, test) => {
      const address = await startAddress(test, RedisPrimaryEndpoint.startClustered())
      const { runsAgain } = await scheduleWith(client, address.url, test)
      await address.failOver()
      await runsAgain()
    },
  )

  it.runIf(SOAK).for(redisClients)('with %o and replicas=1, runs again after both events', async (client, test) => {
    const address = await startAddress(test)
    const { runsAgain } = await scheduleWith(client, `${address.url}?replicas=1`, test)
    await address.failOver()
    await runsAgain()
    address.silence()
    await runsAgain()
  })

  it.for(redisClients.slice(0, SOAK ? undefined : 1))(
    'with %o, runs again after all nodes of a quorum have gone silent',
    async (client, test) => {
      const servers = await Promise.all([1, 2, 3].map(() => RedisServer.start()))
      const proxies = await Promise.all(servers.map(({ port }) => tcpProxy({ port })))
      test.onTestFinished(async () => {
        await Promise.all([...proxies.map((proxy) => proxy.close()), ...servers.map((server) => server.stop())])
      })
      const url = `quorum:${proxies.map(({ host, port }) => `redis://${host}:${port}`)}`
      const { runsAgain, stderr } = await scheduleWith(client, url, test)
      for (const proxy of proxies) proxy.halfOpen('server')
      await runsAgain()
      test.expect(stderr().match(/on a quorum, a schedule can/g)).toHaveLength(1)
    },
  )

  it.runIf(SOAK).for(redisClients.slice(0, 2))(
    'with %o, runs again after its connection to a node of a Cluster has gone silent',
    async (client, test) => {
      const server = await RedisServer.startSingleNodeCluster()
      const proxy = await tcpProxy({ port: server.port })
      test.onTestFinished(async () => void (await Promise.all([proxy.close(), server.stop()])))
      await redisCli(server.port, 'config', 'set', 'cluster-announce-port', String(proxy.port))
      await waitUntil('the node names the proxy', async () =>
        (await redisCli(server.port, 'cluster', 'slots')).includes(String(proxy.port)),
      )
      const { runsAgain } = await scheduleWith(client, `redis+cluster://${proxy.host}:${proxy.port}`, test)
      proxy.halfOpen('server')
      await runsAgain()
    },
  )

  it.runIf(SOAK).for(redisClients.slice(0, 2))(
    'with %o, runs again after its connection to the primary that Sentinel names has gone silent',
    async (client, test) => {
      const { proxy } = await startAddress(test)
      const monitor = `sentinel monitor main ${proxy.host} ${proxy.port} 2` // one sentinel never agrees on a failover
      const sentinel = await RedisServer.startSentinel(monitor)
      test.onTestFinished(() => sentinel.stop())
      const { runsAgain } = await scheduleWith(client, `redis+sentinel://127.0.0.1:${sentinel.port}/main`, test)
      proxy.halfOpen('server')
      await runsAgain()
    },
  )

  it.runIf(SOAK).for<Client>([{ name: 'postgres' }, ...oldest('postgres')])(
    'with %o, runs again after its connections to Postgres have gone silent',
    async (client, test) => {
      const server = await PostgresServer.start()
      const proxy = await tcpProxy({ port: server.port })
      test.onTestFinished(async () => void (await Promise.all([proxy.close(), server.stop()])))
      const url = server.url.replace(String(server.port), String(proxy.port))
      const { runsAgain } = await scheduleWith(client, url, test)
      // Half-open connections stay in the pool of postgres.js, and it opens others until it is full.
      for (const _ of [1, 2, 3]) {
        proxy.halfOpen('server')
        await runsAgain()
      }
    },
  )

  it('a pool of postgres.js whose connections have all stopped responding is replaced', async (test) => {
    const server = await PostgresServer.start()
    const proxy = await tcpProxy({ port: server.port })
    const host = `${proxy.host}:${proxy.port}`
    // For several hosts, the command chooses postgres.js.
    const pool = await openPostgres(parsePostgresUrl(server.url.replace(/[\d.]+:\d+/, `${host},${host}`)).target)
    test.onTestFinished(async () => {
      pool.end()
      await Promise.all([proxy.close(), server.stop()])
    })
    const store = postgresStore(pool.client)
    await store.install()
    await Promise.all(Array.from({ length: 20 }, () => pool.query('select 1'))) // opens every connection
    proxy.halfOpen('server')
    const responds = () =>
      store.inspect('key', { timeoutMs: 500 }).then(
        () => true,
        () => false,
      )
    await waitUntil('a response', responds, RESUME_MS)
  })

  it('after an error of a replica, the driver keeps its client until a new one has responded', async (test) => {
    const address = await startAddress(test)
    const open = async (): Promise<OwnedClient> => {
      // Without a handshake, the client is ready as soon as the proxy accepts it, as older releases are.
      const client = new Redis(address.url, { enableReadyCheck: false, disableClientInfo: true, protocol: 2 })
      await once(client, 'ready')
      return { driver: createDriver(client), close: () => client.disconnect() }
    }
    const first = await open()
    const opened: OwnedClient[] = []
    const driver = new ReplacingDriver(first, async () => {
      address.proxy.hang()
      const next = await open()
      opened.push(next)
      return next
    })
    test.onTestFinished(() => driver.close())
    await address.failOver()
    await test.expect(driver.send('key', ['set', 'key', '1'])).rejects.toThrow('READONLY')
    await waitUntil('a new client', () => opened.length === 1)
    test.expect(driver.current === first).toBe(true)
    address.proxy.heal()
    await waitUntil('the switch', () => driver.current === opened[0])
    test.expect(await driver.send('key', ['set', 'key', '1'])).toBe('OK')
  })

  it('an unresponsive pool of postgres.js stays in use until a new one has responded', async (test) => {
    const server = await PostgresServer.start()
    const proxy = await tcpProxy({ port: server.port })
    let pools = 0
    const open = async (): Promise<PostgresPool> => {
      pools++
      const sql = postgres(server.url.replace(String(server.port), String(proxy.port)), { fetch_types: false })
      const query = (text: string) => sql.unsafe(text)
      const end = () => void sql.end({ timeout: 0 })
      return { client: sql, query, ready: () => query('select 1'), end } as unknown as PostgresPool
    }
    const first = await open()
    const pool = replacingPool(first, open)
    test.onTestFinished(async () => {
      pool.end()
      await Promise.all([proxy.close(), server.stop()])
    })
    const query = vi.spyOn(first, 'query')
    const usesFirst = () => {
      query.mockClear()
      pool.query('select 1').catch(() => {})
      return query.mock.calls.length > 0
    }
    proxy.hang()
    void postgresStore(pool.client)
      .inspect('key')
      .catch(() => {})
    await waitUntil('a new pool', () => pools > 1, RESUME_MS)
    test.expect(usesFirst()).toBe(true)
    proxy.heal()
    await waitUntil('the switch', () => !usesFirst())
  })

  it('a waiter whose connections have stopped responding is woken through new ones', async (test) => {
    const address = await startAddress(test)
    const connection = await openRedis(parseRedisUrl(address.url).target)
    const direct = await getClientKind('ioredis 6').standalone(address.primary.port)
    // This clock never moves, so the store does not probe its subscription.
    const [store, holder] = [connection.store({ clock: new VirtualClock() }), redisStore(direct.client)]
    test.onTestFinished(async () => {
      await store.close()
      connection.close()
      await direct.close()
    })
    await connection.ready(address.url)
    await acquireOrThrow(holder, 'key', 'a')
    await store.acquire(makeAcquireRequest('key', 'b', { queue: { pollMs: HOUR_MS } }))
    const wakeUps = store.watch('key', { claim: 'b', signal: test.signal })[Symbol.asyncIterator]()
    await wakeUps.next() // the subscription is in place
    address.silence()
    store.inspect('key').catch(() => {})
    await waitUntil(
      'a new subscription',
      async () => (await redisCli(address.primary.port, 'pubsub', 'channels')) !== '',
    )
    await holder.release(makeGrant('key', 'a'))
    test.expect(await wakeUps.next()).toMatchObject({ done: false })
  })
})
