// @module-tag soak/topologies
// On Redis and Postgres, the CLI replaces its connections after a failover behind one address, and when they become
// half-open. A TCP proxy causes both: open connections stay with the old primary or drop all data, and new ones work.
import { once } from 'node:events'
import { mkdirSync, symlinkSync } from 'node:fs'
import { Redis } from 'ioredis'
import postgres from 'postgres4'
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
import { SOAK } from '../../runner/soak.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer, redisCli } from '../../servers/redis.js'
import { RedisPrimaryEndpoint } from '../../servers/redis-address.js'
import { waitUntil } from '../../servers/waiting.js'
import { findOldClientFolder } from '../../stores/older-clients.js'
import { getClientKind } from '../../stores/redis/clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../../stores/redis/harness.js'
import { findClientFolder, providePostgresJs } from '../client-folder.js'
import { createWorkspace } from '../harness.js'

vi.setConfig({ maxConcurrency: 8 })

const RESUME_TIMEOUT_MS = 60_000

interface Client {
  readonly name: string
  readonly isOldest?: boolean
}

/** The oldest supported releases of these clients, which are tested only in the soak. */
const oldestReleases = (...names: string[]): Client[] => (SOAK ? names.map((name) => ({ name, isOldest: true })) : [])

/** Starts `holdfast schedule` in a project with one client. Resolves once the job runs. */
async function startSchedule({ name, isOldest }: Client, url: string, { onTestFinished }: TestContext, ttl = '4s') {
  const workspace = createWorkspace(onTestFinished)
  mkdirSync(workspace.file('node_modules'))
  symlinkSync(isOldest ? findOldClientFolder(name) : findClientFolder(name), workspace.file(`node_modules/${name}`))
  const flags = ['--every', '1s', '--ttl', ttl, '--store', url]
  const scheduler = workspace.start('schedule', 'job', ...flags, '--', 'echo', 'run')

  const countRuns = () => scheduler.stdout().split('\n').length - 1
  const waitForNewRun = async () => {
    const runsBefore = countRuns()
    // Waits for two runs, because one may have begun before the outage.
    await waitUntil('the job runs', () => countRuns() >= runsBefore + 2, RESUME_TIMEOUT_MS).catch((error: Error) => {
      throw new Error(`${error.message}\n${scheduler.stderr()}`)
    })
  }

  await waitForNewRun()
  return { waitForNewRun, stderr: scheduler.stderr }
}

async function startEndpoint(
  { onTestFinished }: TestContext,
  starting = RedisPrimaryEndpoint.start(),
): Promise<RedisPrimaryEndpoint> {
  const endpoint = await starting
  onTestFinished(() => endpoint.stop())
  return endpoint
}

describe.concurrent('holdfast schedule', { timeout: 4 * RESUME_TIMEOUT_MS }, () => {
  const redisClients: Client[] = [
    { name: 'ioredis' },
    { name: 'redis' },
    ...oldestReleases('ioredis', 'iovalkey', 'redis'),
  ]

  it.for(redisClients)('with %o, runs again after a failover and a half-open connection', async (client, test) => {
    const endpoint = await startEndpoint(test)
    const { waitForNewRun, stderr } = await startSchedule(client, endpoint.url, test)

    await endpoint.failOver()
    await waitForNewRun()

    endpoint.silence()
    await waitForNewRun()

    // Users of the CLI cannot set the client's options, so no message may advise that.
    test.expect(stderr()).not.toMatch(/reconnectOnError|socketTimeout/)
  })

  it.for(redisClients)('with %o, waits for one TTL after Redis has restarted empty', async (client, test) => {
    const server = await RedisServer.start()
    test.onTestFinished(() => server.stop())
    const { stderr } = await startSchedule(client, `redis://127.0.0.1:${server.port}`, test, '1m')

    await server.kill()
    await server.start()

    await waitUntil('the message', () => stderr().includes('Redis has restarted'), RESUME_TIMEOUT_MS)
  })

  it.for(redisClients.slice(0, SOAK ? undefined : 1))(
    'with %o, runs again after a failover of a one-shard Cluster behind one address',
    async (client, test) => {
      const endpoint = await startEndpoint(test, RedisPrimaryEndpoint.startClustered())
      const { waitForNewRun } = await startSchedule(client, endpoint.url, test)

      await endpoint.failOver()
      await waitForNewRun()
    },
  )

  it.runIf(SOAK).for(redisClients)(
    'with %o and replicas=1, runs again after a failover and a half-open connection',
    async (client, test) => {
      const endpoint = await startEndpoint(test)
      const { waitForNewRun } = await startSchedule(client, `${endpoint.url}?replicas=1`, test)

      await endpoint.failOver()
      await waitForNewRun()

      endpoint.silence()
      await waitForNewRun()
    },
  )

  it.runIf(SOAK).for(redisClients.slice(0, 2))(
    'with %o, runs again after its connection to a Cluster node becomes half-open',
    async (client, test) => {
      const server = await RedisServer.startSingleNodeCluster()
      const proxy = await tcpProxy({ port: server.port })
      test.onTestFinished(async () => void (await Promise.all([proxy.close(), server.stop()])))
      // A Cluster client connects to the port that the node announces, so that must be the proxy's.
      await redisCli(server.port, 'config', 'set', 'cluster-announce-port', String(proxy.port))
      await waitUntil('the node announces the port of the proxy', async () =>
        (await redisCli(server.port, 'cluster', 'slots')).includes(String(proxy.port)),
      )
      const { waitForNewRun } = await startSchedule(client, `redis+cluster://${proxy.host}:${proxy.port}`, test)

      proxy.halfOpen('server')
      await waitForNewRun()
    },
  )

  it.runIf(SOAK).for(redisClients.slice(0, 2))(
    'with %o, runs again after its connection to a Sentinel-managed primary becomes half-open',
    async (client, test) => {
      const { proxy } = await startEndpoint(test)
      // A failover needs 2 votes and there is only one sentinel, so the primary never changes.
      const monitor = `sentinel monitor main ${proxy.host} ${proxy.port} 2`
      const sentinel = await RedisServer.startSentinel(monitor)
      test.onTestFinished(() => sentinel.stop())
      const { waitForNewRun } = await startSchedule(client, `redis+sentinel://127.0.0.1:${sentinel.port}/main`, test)

      proxy.halfOpen('server')
      await waitForNewRun()
    },
  )

  it.runIf(SOAK)('with postgres.js, runs again after its connections to Postgres become half-open', async (test) => {
    const server = await PostgresServer.start()
    const proxy = await tcpProxy({ port: server.port })
    test.onTestFinished(async () => void (await Promise.all([proxy.close(), server.stop()])))
    const url = server.url.replace(String(server.port), String(proxy.port))
    const { waitForNewRun } = await startSchedule({ name: 'postgres' }, url, test)

    // Half-open connections stay in the pool of postgres.js, and it opens others until it is full.
    for (const _ of [1, 2, 3]) {
      proxy.halfOpen('server')
      await waitForNewRun()
    }
  })

  it('a postgres.js pool whose connections have all stopped responding is replaced', async (test) => {
    const server = await PostgresServer.start()
    const proxy = await tcpProxy({ port: server.port })
    const host = `${proxy.host}:${proxy.port}`
    // For several hosts, the CLI chooses postgres.js.
    providePostgresJs(createWorkspace(test.onTestFinished))
    const pool = await openPostgres(parsePostgresUrl(server.url.replace(/[\d.]+:\d+/, `${host},${host}`)).target)
    test.onTestFinished(async () => {
      pool.end()
      await Promise.all([proxy.close(), server.stop()])
    })
    const store = postgresStore(pool.client)
    await store.install()
    await Promise.all(Array.from({ length: 20 }, () => pool.query('select 1'))) // opens every connection

    proxy.halfOpen('server')

    const storeResponds = () =>
      store.inspect('key', { timeoutMs: 500 }).then(
        () => true,
        () => false,
      )
    await waitUntil('the store responds', storeResponds, RESUME_TIMEOUT_MS)
  })

  it('after a READONLY error, the Redis driver keeps its old client until a new one has responded', async (test) => {
    const endpoint = await startEndpoint(test)
    const connect = async (): Promise<OwnedClient> => {
      // Without a handshake, the client is ready as soon as the proxy accepts it, as older releases are.
      const client = new Redis(endpoint.url, { enableReadyCheck: false, disableClientInfo: true, protocol: 2 })
      await once(client, 'ready')
      return { driver: createDriver(client), close: () => client.disconnect() }
    }
    const firstClient = await connect()
    const newClients: OwnedClient[] = []
    const driver = new ReplacingDriver(firstClient, async () => {
      // The new client connects, but gets no response until `heal`.
      endpoint.proxy.hang()
      const newClient = await connect()
      newClients.push(newClient)
      return newClient
    })
    test.onTestFinished(() => driver.close())

    await endpoint.failOver()
    await test.expect(driver.send('key', ['set', 'key', '1'])).rejects.toThrow('READONLY')
    await waitUntil('a new client has connected', () => newClients.length === 1)
    test.expect(driver.current === firstClient).toBe(true)

    endpoint.proxy.heal()
    await waitUntil('the driver uses the new client', () => driver.current === newClients[0])
    test.expect(await driver.send('key', ['set', 'key', '1'])).toBe('OK')
  })

  it('an unresponsive postgres.js pool stays in use until a new one has responded', async (test) => {
    const server = await PostgresServer.start()
    const proxy = await tcpProxy({ port: server.port })
    let poolCount = 0
    const connect = async (): Promise<PostgresPool> => {
      poolCount++
      const sql = postgres(server.url.replace(String(server.port), String(proxy.port)), { fetch_types: false })
      const query = (text: string) => sql.unsafe(text)
      const end = () => void sql.end({ timeout: 0 })
      return { client: sql, query, ready: () => query('select 1'), end } as unknown as PostgresPool
    }
    const firstPool = await connect()
    const pool = replacingPool(firstPool, connect)
    test.onTestFinished(async () => {
      pool.end()
      await Promise.all([proxy.close(), server.stop()])
    })

    const firstPoolQuery = vi.spyOn(firstPool, 'query')
    const usesFirstPool = () => {
      firstPoolQuery.mockClear()
      pool.query('select 1').catch(() => {})
      return firstPoolQuery.mock.calls.length > 0
    }

    // A hanging store call triggers the replacement. The new pool hangs too, until `heal`.
    proxy.hang()
    void postgresStore(pool.client)
      .inspect('key')
      .catch(() => {})
    await waitUntil('a new pool is opened', () => poolCount > 1, RESUME_TIMEOUT_MS)
    test.expect(usesFirstPool()).toBe(true)

    proxy.heal()
    await waitUntil('the new pool is in use', () => !usesFirstPool())
  })

  it('a Redis waiter whose connections are half-open subscribes again, and gets a wake-up', async (test) => {
    const endpoint = await startEndpoint(test)
    const connection = await openRedis(parseRedisUrl(endpoint.url).target)
    const directConnection = await getClientKind('ioredis 6').standalone(endpoint.primary.port)
    // This clock never moves, so the store does not probe its subscription.
    const waiterStore = connection.store({ clock: new VirtualClock() })
    const holderStore = redisStore(directConnection.client)
    test.onTestFinished(async () => {
      await waiterStore.close()
      connection.close()
      await directConnection.close()
    })
    await connection.ready(endpoint.url)

    await acquireOrThrow(holderStore, 'key', 'a')
    await waiterStore.acquire(makeAcquireRequest('key', 'b', { queue: { pollMs: HOUR_MS } }))
    const wakeUps = waiterStore.watch('key', { claim: 'b', signal: test.signal })[Symbol.asyncIterator]()
    await wakeUps.next() // the subscription is in place

    // The server drops the subscription. A call that hangs then makes the CLI replace its connections.
    endpoint.silence()
    waiterStore.inspect('key').catch(() => {})
    await waitUntil(
      'a new subscription',
      async () => (await redisCli(endpoint.primary.port, 'pubsub', 'channels')) !== '',
    )

    await holderStore.release(makeGrant('key', 'a'))
    test.expect(await wakeUps.next()).toMatchObject({ done: false })
  })
})

it('holdfast elect leads again after its connections to all nodes of a quorum become half-open', async (test) => {
  const servers = await Promise.all([1, 2, 3].map(() => RedisServer.start()))
  const proxies = await Promise.all(servers.map(({ port }) => tcpProxy({ port })))
  test.onTestFinished(async () => {
    await Promise.all([...proxies.map((proxy) => proxy.close()), ...servers.map((server) => server.stop())])
  })
  const url = `quorum:${proxies.map(({ host, port }) => `redis://${host}:${port}`)}`
  const command = ['sh', '-c', 'echo leading; exec sleep 600']
  const candidate = createWorkspace().start('elect', 'job', '--ttl', '4s', '--store', url, '--', ...command)
  const countTerms = () => candidate.stdout().split('\n').length - 1
  await waitUntil('a term', () => countTerms() > 0, RESUME_TIMEOUT_MS)

  // The lease expires before the connections are replaced, which takes 5 seconds.
  for (const proxy of proxies) proxy.halfOpen('server')
  const termsBefore = countTerms()

  await waitUntil('another term', () => countTerms() > termsBefore, RESUME_TIMEOUT_MS)
})
