// A failover can lose invalidations. To notice that, a cache checks the status of its store for 30 seconds after each
// invalidation, and from then on after each disconnect. These tests use real servers and a virtual clock.
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import type { CacheBackend } from '../../../../src/cache/backend/contract.js'
import { STATUS_REFRESH_MS, STATUS_TRUST_MS } from '../../../../src/cache/time.js'
import {
  type RedisClient,
  type RedisConnection,
  redisCacheStore,
  redisConnection,
} from '../../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { LONG_TIMEOUT_MS, openCache, range, Table, versionOf } from '../../../cache/helpers.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
import {
  FAILOVER_TEST_TIMEOUT_MS,
  RedisCluster,
  RedisReplication,
  RedisServer,
  redisCli,
} from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'

/** These two servers do not replicate, so `newPrimary` misses every invalidation, as in a network partition. */
let oldPrimary: RedisServer
let newPrimary: RedisServer
let cluster: RedisCluster

beforeAll(async () => {
  ;[oldPrimary, newPrimary, cluster] = await Promise.all([
    RedisServer.start(),
    RedisServer.start(),
    RedisCluster.start(),
  ])
})
afterAll(() => Promise.all([oldPrimary, newPrimary, cluster].map((servers) => servers?.stop())))

/**
 * Opens a cache with its own clock, which stands for one process. Its prefix is the first 100 characters of the test's
 * title, so those must differ between tests.
 */
function openProcess({ client, close }: { client: RedisClient | RedisConnection; close(): Promise<void> | void }) {
  onTestFinished(close)
  const clock = new VirtualClock()
  const store = redisCacheStore(client, {
    prefix: expect.getState().currentTestName?.slice(0, 100) ?? '',
  }) as CacheBackend
  const statusSpy = vi.spyOn(store, 'status')

  /** Lets one status check become due, and waits for its response. */
  const advanceOneCheck = async (): Promise<void> => {
    await clock.advance(STATUS_REFRESH_MS)
    await Promise.allSettled(statusSpy.mock.results.map(({ value }) => value))
  }
  /** Outlasts the 30 seconds of checks that follow an invalidation, and resets the spy. */
  const becomeIdle = async (): Promise<void> => {
    for (const _ of range(40_000 / STATUS_REFRESH_MS)) await advanceOneCheck()
    statusSpy.mockClear()
  }
  const receivedStatuses = () =>
    statusSpy.mock.settledResults.flatMap((result) => (result.type === 'fulfilled' ? [result.value] : []))

  const cache = openCache({ store, clock })
  return { cache, clock, link: store.link, statusSpy, receivedStatuses, advanceOneCheck, becomeIdle }
}

/** Starts a proxy to the old primary. `failOver` points it at the new primary, and resets its connections. */
async function startPrimaryEndpoint() {
  const target = { port: oldPrimary.port }
  const proxy = await tcpProxy(target)
  onTestFinished(() => proxy.close())

  const failOver = (): void => {
    target.port = newPrimary.port
    proxy.cut()
  }
  return { port: proxy.port, failOver }
}

/** Like `clientKinds`, but each client is wrapped in `redisConnection`. */
const connectionKinds = Object.entries({
  ioredis: (port: number) => new Redis(port, '127.0.0.1'),
  'node-redis': (port: number) => createClient({ socket: { host: '127.0.0.1', port } }),
}).map(([name, create]) => ({
  name: `redisConnection and ${name}`,
  async standalone(port: number) {
    const client = redisConnection(() => create(port))
    return { client, close: () => client.close() }
  },
}))

it.each([...clientKinds, ...connectionKinds])(
  'with $name, an idle process that invalidated on the old primary clears the cache after a long network partition',
  async (kind) => {
    const table = new Table()
    const endpoint = await startPrimaryEndpoint()
    const writer = openProcess(await kind.standalone(endpoint.port))
    const reader = openProcess(await kind.standalone(newPrimary.port))
    const rows = reader.cache.namespace('rows', { load: table.load, tags: () => ['all'] })
    await rows.get(1)

    // The invalidation reaches only the old primary, so the reader keeps getting the stale value.
    table.write(1)
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()
    expect(await versionOf(rows.get(1))).toBe(1)

    endpoint.failOver()

    await waitUntil('the new value', async () => {
      await writer.advanceOneCheck()
      reader.clock.block(STATUS_TRUST_MS) // Makes the reader fetch the status again.
      return (await versionOf(rows.get(1))) === 2
    })
    // The timer for the checks must not keep the process alive.
    expect(writer.clock.keepsAlive).toBe(false)
  },
)

describe('a cache that is never closed', () => {
  let replication: RedisReplication
  beforeAll(async () => {
    replication = await RedisReplication.start()
  })
  afterAll(() => replication?.stop())

  it.each([
    ...[...clientKinds, ...connectionKinds].map((kind) => ({
      name: kind.name,
      connect: () => kind.standalone(oldPrimary.port),
    })),
    ...clientKinds.map((kind) => ({ name: `${kind.name} on a Cluster`, connect: () => kind.cluster(cluster) })),
    ...clientKinds.map((kind) => ({ name: `${kind.name} with Sentinel`, connect: () => kind.sentinel(replication) })),
  ])('with $name, a cache keeps no timer once its client is closed', async ({ connect }) => {
    const connected = await connect()
    const writer = openProcess({ client: connected.client, close() {} })
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()

    await connected.close()
    await writer.cache.namespace('rows', { load: new Table().load }).get(1)

    // A closing client can reject the read's command later, and until then that command has a timeout.
    await expect.poll(() => writer.clock.advance(LONG_TIMEOUT_MS).then(() => writer.clock.pending)).toBe(0)
  })
})

describe.each(clientKinds)('with $name', (kind) => {
  it('an idle process checks the status after its Cluster client has lost a connection', async () => {
    const writer = openProcess(await kind.cluster(cluster))
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()

    for (const { port } of cluster.nodes) await redisCli(port, 'client', 'kill', 'type', 'normal')

    await waitUntil('a status', () => writer.advanceOneCheck().then(() => writer.receivedStatuses().length > 0))
  })

  it('an invalidation restarts the status checks after the client was closed and connected again', async () => {
    const connected = await kind.standalone(oldPrimary.port)
    const writer = openProcess(connected)
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()

    // The checks stop when they find the client closed.
    await connected.close()
    await waitUntil('the broken connection', () => writer.link.breaks > 0)
    await writer.becomeIdle()

    await (connected.client as unknown as { connect(): Promise<unknown> }).connect()
    await writer.cache.invalidateTag('all')
    await writer.advanceOneCheck()

    expect(writer.statusSpy).toHaveResolved()
  })
})

it(
  'with each client, an idle process checks the status after a Sentinel failover',
  async () => {
    const replication = await RedisReplication.start()
    onTestFinished(() => replication.stop())
    const writers = await Promise.all(clientKinds.map(async (kind) => openProcess(await kind.sentinel(replication))))
    for (const writer of writers) await writer.cache.invalidateTag('all').then(writer.becomeIdle)

    // The writers are idle before the primary dies, so only the disconnect can make them check the status again.
    const [primary, replica] = replication.servers as [RedisServer, RedisServer]
    await primary.kill()
    await replication.failOverTo(replica)

    await waitUntil('a status from the new primary', async () => {
      for (const writer of writers) await writer.advanceOneCheck()
      return writers.every(({ receivedStatuses }) => receivedStatuses().length > 0)
    })
  },
  FAILOVER_TEST_TIMEOUT_MS,
)

it('one failover with twelve busy namespaces prints no warning about frequent clears', async () => {
  const warnings = captureWarnings(hasNoEvent)
  const endpoint = await startPrimaryEndpoint()
  const { cache, clock, link, receivedStatuses } = openProcess(
    await getClientKind('ioredis 6').standalone(endpoint.port),
  )
  const namespaces = range(12).map((i) => cache.namespace(`rows${i}`, { load: new Table().load }))
  const readAll = () => Promise.all(namespaces.map((rows) => rows.get(1)))
  await readAll()

  endpoint.failOver()
  await waitUntil('the broken connection', () => link.breaks > 0)
  clock.block(STATUS_TRUST_MS)
  await readAll()

  // Each namespace checks the status and clears the cache. Ten clears would cause a warning if they counted separately.
  expect(receivedStatuses().filter(({ hasCleared }) => hasCleared).length).toBeGreaterThan(10)
  expect(warnings).toEqual([])
})
