// The cache on a real Redis that is killed, frozen, full or failed over; and what it sends to Redis and keeps there.
import { Cluster, type Redis } from 'ioredis'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { CacheBackend } from '../../../../src/cache/backend/contract.js'
import type { CacheOptions } from '../../../../src/cache/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisCacheStore } from '../../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { LONG_TIMEOUT_MS, openCache, range, Table, versionOf } from '../../../cache/helpers.js'
import {
  FAILOVER_TEST_TIMEOUT_MS,
  RedisCluster,
  RedisReplication,
  RedisServer,
  redisCli,
} from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { type ConnectedClient, connectRepeatingClient, getClientKind } from '../clients.js'

const ENTRY = 'holdfast:cache:{rows:1}'
const QUICK = { storeTimeoutMs: 300 }

async function started<Server extends { stop(): Promise<void> }>(starting: Promise<Server>): Promise<Server> {
  const server = await starting
  onTestFinished(() => server.stop())
  return server
}

async function open(connecting: Promise<ConnectedClient>, options: CacheOptions = {}, table = new Table()) {
  const { client, close } = await connecting
  onTestFinished(close)
  const store = redisCacheStore(client) as CacheBackend
  const cache = openCache({ store, ...options })
  const settings = { load: table.load, ttlMs: 600_000, loadTimeoutMs: 15_000 }
  const rows = cache.namespace('rows', settings)
  /** Reads until the answer comes from Redis, and returns its version. */
  const cachedVersion = (id: number) =>
    waitUntil('a hit', async () => {
      const { hits } = rows.stats
      const version = await versionOf(rows.get(id))
      return rows.stats.hits > hits && version
    })
  return { store, cache, table, rows, settings, cachedVersion }
}

describe.each(['ioredis 6', 'node-redis 6'].map(getClientKind))('with $name', (kind) => {
  it('Redis is killed and restarted empty under load: no call fails, and at most 20 loads run at once', async () => {
    const server = await started(RedisServer.start())
    const { cache, table, rows, cachedVersion } = await open(kind.standalone(server.port), QUICK)
    for (const id of range(60)) await cachedVersion(id)
    const loads = { running: 0, most: 0, stop: false }
    const load = async (id: number) => {
      loads.most = Math.max(loads.most, ++loads.running)
      await realSleep(20)
      loads.running--
      return table.read(id)
    }
    const clients = range(60).map(async (id) => {
      while (!loads.stop) {
        if (id === 0 && loads.most === 20) await rows.update(id, async () => table.write(id))
        expect(await rows.get(id, load)).toEqual(table.read(id))
      }
    })
    await server.kill()
    await waitUntil('a delayed invalidation', () => cache.eventTypes().includes('invalidation-delayed'))
    const { hits } = rows.stats
    await server.start()
    await waitUntil('hits', () => rows.stats.hits > hits + 200)
    loads.stop = true
    await Promise.all(clients)
    expect(loads.most).toBe(20)
  })

  it.each(['unreachable', 'slow', 'frozen'])('Redis is %s: writes succeed and are invalidated later', async (fault) => {
    const server = await started(RedisServer.start())
    const proxy = await tcpProxy({ port: server.port })
    onTestFinished(() => proxy.close())
    const { cache, table, rows, cachedVersion } = await open(kind.standalone(proxy.port), QUICK)
    await cachedVersion(1)
    if (fault === 'frozen') await server.freeze()
    if (fault === 'unreachable') proxy.halfOpen('server')
    if (fault === 'slow') proxy.slow(600_000)

    await rows.update(1, async () => table.write(1))
    const strong = cache.namespace('strong', { consistency: 'strong' })
    await expect(strong.update(1, async () => table.write(1))).rejects.toMatchObject({ code: 'STORE_ERROR' })
    expect(await versionOf(rows.get(1))).toBe(2)
    expect(cache.eventTypes()).toContain('invalidation-delayed')
    if (fault === 'slow') proxy.cut()
    server.thaw()
    proxy.heal()
    expect(await cachedVersion(1)).toBe(2)
  })

  it('Redis is out of memory: only new entries are not stored', async () => {
    const { port } = await started(RedisServer.start())
    const { cache, table, rows, settings, cachedVersion } = await open(kind.standalone(port))
    const tagged = cache.namespace('tagged', { ...settings, tags: () => ['all'] })
    await Promise.all([rows.get(1), tagged.get(1)])
    await redisCli(port, 'config', 'set', 'maxmemory', '1')
    expect(await versionOf(rows.get(2))).toBe(1)
    expect([await cachedVersion(1), table.loads]).toEqual([1, 3])
    await cache.namespace('new', { consistency: 'strong' }).update(1, async () => {})
    await rows.update(1, async () => table.write(1))
    await cache.invalidateTag('all')
    expect(await redisCli(port, 'exists', ENTRY)).toBe('0')
    expect(cache.events).toMatchObject([
      { type: 'store-full', cause: { message: expect.stringMatching(/^(?!.*lease).*maxmemory/) } },
    ])
    await redisCli(port, 'config', 'set', 'maxmemory', '0')
    expect([await cachedVersion(1), await versionOf(tagged.get(1))]).toEqual([2, 2])
  })

  it.each(['Sentinel', 'Cluster'])(
    'a %s fails over: the new primary gets the invalidation',
    async (topology) => {
      const { servers, connecting, node, replica } = await (topology === 'Cluster' ? inCluster() : throughSentinel())
      const { table, rows, cachedVersion } = await open(connecting, QUICK)
      await cachedVersion(1)
      await waitUntil('replication', async () => (await redisCli(replica.port, 'keys', ENTRY)) === ENTRY)
      await node.kill()
      await rows.update(1, async () => table.write(1))
      expect(await versionOf(rows.get(1))).toBe(2)
      await servers.failOverTo(replica)
      expect(await cachedVersion(1)).toBe(2)
    },
    FAILOVER_TEST_TIMEOUT_MS,
  )

  it('a subscription that is closed while it connects leaves no connection behind', async () => {
    const { port } = await started(RedisServer.start())
    const { store } = await open(kind.standalone(port))
    await store.probe()
    store.subscribe(() => {})()
    await store.probe()
    // The application's connection remains, and the one that asks.
    await expect
      .poll(() => redisCli(port, 'info', 'clients'), { timeout: LONG_TIMEOUT_MS })
      .toContain('connected_clients:2')
  })

  async function inCluster() {
    const cluster = await started(RedisCluster.start({ replicas: true }))
    return { servers: cluster, ...(await cluster.findShard(hashSlot(ENTRY))), connecting: kind.cluster(cluster) }
  }

  async function throughSentinel() {
    const replication = await started(RedisReplication.start())
    const [node, replica] = replication.servers as [RedisServer, RedisServer]
    return { servers: replication, node, replica, connecting: kind.sentinel(replication) }
  }
})

describe('in Redis', () => {
  const ioredis = getClientKind('ioredis 5')

  /** The clock stands still, so the cache does not ask for the epoch between the commands that a test counts. */
  async function setUp() {
    const { port } = await started(RedisServer.start())
    return { port, ...(await open(ioredis.standalone(port), { clock: new VirtualClock() })) }
  }

  it('a hit, 100 hits, a hit with tags, and each invalidation take one command', async () => {
    const { port, cache, rows, settings } = await setUp()
    const tagged = cache.namespace('tagged', { ...settings, tags: () => ['all'] })
    const commandsOf = async (call: () => Promise<unknown>) => {
      for (const _ of range(2)) await call()
      await redisCli(port, 'config', 'resetstat')
      await call()
      return (await redisCli(port, 'info', 'commandstats')).match(/(?<=cmdstat_)(mget|eval\w*):calls=\d+/g)
    }
    expect(await commandsOf(() => rows.get(1))).toEqual(['mget:calls=1'])
    expect(await commandsOf(() => rows.getMany(range(100)))).toEqual(['mget:calls=1'])
    expect(await commandsOf(() => tagged.getMany(range(100)))).toEqual(['mget:calls=1'])
    expect(await commandsOf(() => rows.invalidate(range(100)))).toEqual(['evalsha:calls=1'])
    expect(await commandsOf(() => cache.invalidateTag('all'))).toEqual(['evalsha:calls=1'])
  })

  it('a getMany with 150,000 tags is cached, although a client takes fewer arguments for one command', async () => {
    const { cache, settings } = await setUp()
    const tags = (_: unknown, id: number) => range(id === 0 ? 149_000 : 1_000).map((tag) => `${id}:${tag}`)
    const rows = cache.namespace('tagged', { ...settings, loadTimeoutMs: 600_000, tags })
    await rows.getMany([0, 1])
    await cache.invalidateTag('1:999')
    await rows.getMany([0, 1])
    expect([rows.stats.hits, rows.stats.loads, cache.eventTypes()]).toEqual([1, 3, []])
  })

  it('an entry is one key with an expiry and a header of at most 40 bytes', async () => {
    const { port, table, rows } = await setUp()
    await rows.get(1)
    expect(await redisCli(port, 'keys', `${ENTRY}*`)).toBe(ENTRY)
    expect((await redisCli(port, 'get', ENTRY)).split('\n')).toEqual([
      expect.stringMatching(/^1 .{1,37}$/),
      JSON.stringify(table.read(1)),
    ])
    expect(Number(await redisCli(port, 'pttl', ENTRY))).toBeGreaterThan(400_000)
  })

  it.each([
    ['set', '2 a later format'],
    ['set', '1 damaged'],
    ['set', ''],
    ['lpush', 'a list'],
  ])('a key written by %s "%s" is a miss, and is replaced', async (command, text) => {
    const { port, rows } = await setUp()
    await redisCli(port, command, ENTRY, text)
    expect([await versionOf(rows.get(1)), await versionOf(rows.get(1)), rows.stats.hits]).toEqual([1, 1, 1])
  })

  it('after set, invalidateTag and a failed strong write, only four keys of the whole cache lack an expiry', async () => {
    const { port, cache, table, settings } = await setUp()
    const rows = cache.namespace('rows', {
      ...settings,
      tags: () => ['all'],
      save: async (_, row) => row,
      version: (row) => row.version,
    })
    await rows.get(1)
    await rows.set(1, table.write(1))
    await cache.invalidateTag(['all', 'unused'])
    const strong = cache.namespace('rows', { consistency: 'strong', writeTimeoutMs: 600_000 })
    await expect(strong.update(2, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')
    const expires: Record<string, boolean> = {}
    for (const key of (await redisCli(port, 'keys', '*')).split('\n')) {
      expires[key.replace('holdfast:cache:', '')] = (await redisCli(port, 'pttl', key)) !== '-1'
    }
    expect(expires).toEqual({
      '{rows:1}': true,
      '{rows:2}:writes': true,
      '{meta}:tag:all': true,
      '{meta}:recent-tags': true,
      '{meta}:tags': false,
      '{meta}:changes': false,
      '{meta}:epoch': false,
      '{meta}:history': false,
      '{meta}:epoch:rows': true,
    })
  })

  it('evicting a tag and the counter of all tags does not bring an invalidated value back', async () => {
    const { port, cache, table, settings } = await setUp()
    const tagged = cache.namespace('tagged', { ...settings, tags: () => ['all'] })
    await tagged.get(1)
    table.write(1)
    await cache.invalidateTag('all')
    expect(await redisCli(port, 'del', 'holdfast:cache:{meta}:tags', 'holdfast:cache:{meta}:tag:all')).toBe('2')
    await tagged.get(2)
    expect(await versionOf(tagged.get(1))).toBe(2)
  })

  it('the first load with a tag is discarded if version 0.2 has invalidated any tag meanwhile', async () => {
    const { port, cache, table, settings } = await setUp()
    const tagged = cache.namespace('tagged', { ...settings, tags: () => ['all'] })
    await tagged.get(1, (id) => redisCli(port, 'incr', 'holdfast:cache:{meta}:tags').then(() => table.load(id)))
    expect(tagged.stats.discardedLoads).toBe(1)
  })

  it('a writer that was refused gets the lock before one that asks later', async () => {
    const { store } = await setUp()
    const lock = (name: string, token: string) =>
      store.beginWrite({ name, token, timeoutMs: LONG_TIMEOUT_MS, lock: true })
    const release = (name: string) => store.invalidate([{ kind: 'end-write', name, token: 'a', keepMarker: false }])
    let keys = 0
    // A refused writer stays first in the queue for 100 ms, so only a faster round counts.
    const answers = await waitUntil('a fast round', async () => {
      const name = `{rows:${keys++}}`
      await lock(name, 'a')
      await release('{rows:other}')
      const startMs = performance.now()
      const round = await Promise.all([lock(name, 'b'), release(name), lock(name, 'c'), lock(name, 'b')])
      return performance.now() - startMs < 90 && round
    })
    expect(answers).toEqual([false, undefined, false, true])
  })

  it('a client that sends every command twice gets the same results', async () => {
    const { port } = await started(RedisServer.start())
    const { cache, table, settings, cachedVersion } = await open(connectRepeatingClient(port))
    const strong = cache.namespace('rows', { ...settings, consistency: 'strong' })
    await cachedVersion(1)
    for (const _ of range(2)) await strong.update(1, async () => table.write(1))
    expect([await cachedVersion(1), table.loads]).toEqual([3, 2])
  })

  it('a user without the right to use channels reads eventual values, which are fresh after 800 ms', async () => {
    const { port } = await started(RedisServer.start())
    const commands = 'evalsha eval mget get set del incr persist pttl pexpireat hget hmget hgetall hset hdel time info'
    await redisCli(
      port,
      'acl',
      'setuser',
      'app',
      'on',
      '>secret',
      '~holdfast:cache:*',
      ...commands.split(' ').map((name) => `+${name}`),
    )
    const connect = () => ioredis.standalone(port, { username: 'app', password: 'secret' })
    const clock = new VirtualClock()
    const { cache, table, settings } = await open(connect(), { clock })
    const writer = await open(connect())
    const rows = cache.namespace('rows', { ...settings, consistency: 'eventual', tags: () => ['all'] })
    await rows.get(1)
    await writer.cache.namespace('rows', { consistency: 'strong' }).update(1, async () => table.write(1))
    await writer.cache.invalidateTag('other')
    clock.block(790)
    expect(await versionOf(rows.get(1))).toBe(1)
    clock.block(10)
    expect(await versionOf(rows.get(1))).toBe(2)
    expect([...cache.events, ...writer.cache.events]).toEqual([])
  })

  it('a client that reads from replicas, and a prefix that turns off hash tags, are refused', () => {
    const client = new Cluster([], { lazyConnect: true, scaleReads: 'slave' })
    expect(() => redisCacheStore(client)).toThrow('must read from the primary')
    expect(() => redisCacheStore(client, { prefix: 'a{}' })).toThrow('prefix must not contain {}')
    expect(() => redisCacheStore(new Cluster([], { lazyConnect: true, keyPrefix: 'a' }))).toThrow(
      'redisCacheStore(client',
    )
  })
})

it('a client that throws at once makes reads fall back to the database', async () => {
  const server = await started(RedisServer.start())
  const connected = await getClientKind('ioredis 6').standalone(server.port)
  const { cache, rows, table, cachedVersion } = await open(Promise.resolve(connected))
  await cachedVersion(1)
  table.write(1)
  vi.spyOn(connected.client as Redis, 'call').mockImplementation(() => {
    throw new Error('broken')
  })
  expect(await versionOf(rows.get(1))).toBe(2)
  expect(cache.events[0]).toMatchObject({ type: 'store-down', cause: { code: 'STORE_ERROR' } })
})
