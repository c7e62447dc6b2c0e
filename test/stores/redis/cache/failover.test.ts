// The status checks of the cache after a failover or a reconnect, on real servers. Time is virtual.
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
import { captureWarnings } from '../../../core/capture-warnings.js'
import {
  FAILOVER_TEST_TIMEOUT_MS,
  RedisCluster,
  RedisReplication,
  RedisServer,
  redisCli,
} from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'

let old: RedisServer
let promoted: RedisServer
let cluster: RedisCluster

beforeAll(async () => {
  ;[old, promoted, cluster] = await Promise.all([RedisServer.start(), RedisServer.start(), RedisCluster.start()])
})
afterAll(() => Promise.all([old, promoted, cluster].map((servers) => servers?.stop())))

/** Opens a cache with the test's own prefix. */
function open({ client, close }: { client: RedisClient | RedisConnection; close(): Promise<void> | void }) {
  onTestFinished(close)
  const clock = new VirtualClock()
  const store = redisCacheStore(client, {
    prefix: expect.getState().currentTestName?.slice(0, 100) ?? '',
  }) as CacheBackend
  const status = vi.spyOn(store, 'status')
  /** Lets one status check become due, and waits for its response. */
  const tick = async (): Promise<void> => {
    await clock.advance(STATUS_REFRESH_MS)
    await Promise.allSettled(status.mock.results.map(({ value }) => value))
  }
  const becomeIdle = async (): Promise<void> => {
    for (const _ of range(40_000 / STATUS_REFRESH_MS)) await tick()
    status.mockClear()
  }
  const statuses = () => status.mock.settledResults.flatMap((one) => (one.type === 'fulfilled' ? [one.value] : []))
  return { clock, link: store.link, status, statuses, tick, becomeIdle, cache: openCache({ store, clock }) }
}

/** An address of the old primary. `failOver` leads it to the promoted server. */
async function movingAddress() {
  const target = { port: old.port }
  const proxy = await tcpProxy(target)
  onTestFinished(() => proxy.close())
  const failOver = (): void => {
    target.port = promoted.port
    proxy.cut()
  }
  return { port: proxy.port, failOver }
}

const connections = Object.entries({
  ioredis: (port: number) => new Redis(port, '127.0.0.1'),
  'node-redis': (port: number) => createClient({ socket: { host: '127.0.0.1', port } }),
}).map(([name, create]) => ({
  name: `redisConnection and ${name}`,
  async standalone(port: number) {
    const client = redisConnection(() => create(port))
    return { client, close: () => client.close() }
  },
}))

it.each([...clientKinds, ...connections])(
  'with $name, an idle process that invalidated on the old primary clears the cache after a long split',
  async (kind) => {
    const [table, address] = [new Table(), await movingAddress()]
    const [writer, reader] = [open(await kind.standalone(address.port)), open(await kind.standalone(promoted.port))]
    const rows = reader.cache.namespace('rows', { load: table.load, tags: () => ['all'] })
    await rows.get(1)
    table.write(1)
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()
    expect(await versionOf(rows.get(1))).toBe(1)

    address.failOver()
    await waitUntil('the new value', async () => {
      await writer.tick()
      reader.clock.block(STATUS_TRUST_MS)
      return (await versionOf(rows.get(1))) === 2
    })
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
    ...[...clientKinds, ...connections].map((kind) => ({ name: kind.name, connect: () => kind.standalone(old.port) })),
    ...clientKinds.map((kind) => ({ name: `${kind.name} on a Cluster`, connect: () => kind.cluster(cluster) })),
    ...clientKinds.map((kind) => ({ name: `${kind.name} with Sentinel`, connect: () => kind.sentinel(replication) })),
  ])('with $name keeps no timer once its client is closed', async ({ connect }) => {
    const connected = await connect()
    const writer = open({ client: connected.client, close() {} })
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()
    await connected.close()
    await writer.cache.namespace('rows', { load: new Table().load }).get(1)
    // A closing client can reject the read's command later, and until then that command has a timeout.
    await expect.poll(() => writer.clock.advance(LONG_TIMEOUT_MS).then(() => writer.clock.pending)).toBe(0)
  })
})

describe.each(clientKinds)('with $name', (kind) => {
  it('an idle process checks the status after its client of a Cluster has lost a connection', async () => {
    const writer = open(await kind.cluster(cluster))
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()
    for (const { port } of cluster.nodes) await redisCli(port, 'client', 'kill', 'type', 'normal')
    await waitUntil('a status', () => writer.tick().then(() => writer.statuses().length > 0))
  })

  it('an invalidation restarts the status checks after the client was closed and connected again', async () => {
    const connected = await kind.standalone(old.port)
    const writer = open(connected)
    await writer.cache.invalidateTag('all')
    await writer.becomeIdle()
    await connected.close()
    await waitUntil('the broken connection', () => writer.link.breaks > 0)
    await writer.becomeIdle()
    await (connected.client as unknown as { connect(): Promise<unknown> }).connect()
    await writer.cache.invalidateTag('all')
    await writer.tick()
    expect(writer.status).toHaveResolved()
  })
})

it(
  'after a failover by Sentinel, an idle process checks the status, with each client',
  async () => {
    const replication = await RedisReplication.start()
    onTestFinished(() => replication.stop())
    const writers = await Promise.all(clientKinds.map(async (kind) => open(await kind.sentinel(replication))))
    for (const writer of writers) await writer.cache.invalidateTag('all').then(writer.becomeIdle)
    const [primary, replica] = replication.servers as [RedisServer, RedisServer]
    await primary.kill()
    await replication.failOverTo(replica)
    await waitUntil('a status from the new primary', async () => {
      for (const writer of writers) await writer.tick()
      return writers.every(({ statuses }) => statuses().length > 0)
    })
  },
  FAILOVER_TEST_TIMEOUT_MS,
)

it('one failover with twelve busy namespaces prints no warning', async () => {
  const [printed, address] = [captureWarnings(), await movingAddress()]
  const { cache, clock, link, statuses } = open(await getClientKind('ioredis 6').standalone(address.port))
  const namespaces = range(12).map((i) => cache.namespace(`rows${i}`, { load: new Table().load }))
  const readAll = () => Promise.all(namespaces.map((rows) => rows.get(1)))
  await readAll()
  address.failOver()
  await waitUntil('the broken connection', () => link.breaks > 0)
  clock.block(STATUS_TRUST_MS)
  await readAll()
  expect(statuses().filter(({ hasCleared }) => hasCleared).length).toBeGreaterThan(10)
  expect(printed).toEqual([])
})
