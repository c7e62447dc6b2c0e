// The cache keeps working when a real Redis is killed, frozen, full or failed over. The second half of this file covers
// the commands that the cache sends, and the keys that it stores.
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

/** The Redis key of row 1 in the namespace `rows`. */
const ENTRY_KEY = 'holdfast:cache:{rows:1}'
const SHORT_TIMEOUT = { storeTimeoutMs: 300 }

async function stopAfterTest<Server extends { stop(): Promise<void> }>(starting: Promise<Server>): Promise<Server> {
  const server = await starting
  onTestFinished(() => server.stop())
  return server
}

/** Opens a cache on the client, with a namespace `rows` that loads from `table`. */
async function openRowCache(connecting: Promise<ConnectedClient>, options: CacheOptions = {}, table = new Table()) {
  const { client, close } = await connecting
  onTestFinished(close)

  const store = redisCacheStore(client) as CacheBackend
  const cache = openCache({ store, ...options })
  const rowOptions = { load: table.load, ttlMs: 600_000, loadTimeoutMs: 15_000 }
  const rows = cache.namespace('rows', rowOptions)

  /** Reads a row until it comes from Redis, and returns its version. */
  const waitForCachedVersion = (id: number) =>
    waitUntil('a hit', async () => {
      const hitsBefore = rows.stats.hits
      const version = await versionOf(rows.get(id))
      return rows.stats.hits > hitsBefore && version
    })
  return { store, cache, table, rows, rowOptions, waitForCachedVersion }
}

describe.each(['ioredis 6', 'node-redis 6'].map(getClientKind))('with $name', (kind) => {
  // In both topologies, `node` is the primary that holds `ENTRY_KEY`, and `replica` is its replica.
  async function startCluster() {
    const cluster = await stopAfterTest(RedisCluster.start({ replicas: true }))
    return { servers: cluster, ...(await cluster.findShard(hashSlot(ENTRY_KEY))), connecting: kind.cluster(cluster) }
  }

  async function startSentinel() {
    const replication = await stopAfterTest(RedisReplication.start())
    const [node, replica] = replication.servers as [RedisServer, RedisServer]
    return { servers: replication, node, replica, connecting: kind.sentinel(replication) }
  }

  it('if Redis is killed and restarts empty under load, no call fails and at most 20 loads run concurrently', async () => {
    const server = await stopAfterTest(RedisServer.start())
    const { cache, table, rows, waitForCachedVersion } = await openRowCache(kind.standalone(server.port), SHORT_TIMEOUT)
    for (const id of range(60)) await waitForCachedVersion(id)

    const loads = { running: 0, peak: 0 }
    const slowLoad = async (id: number) => {
      loads.peak = Math.max(loads.peak, ++loads.running)
      await realSleep(20)
      loads.running--
      return table.read(id)
    }
    let isStopped = false
    const readers = range(60).map(async (id) => {
      while (!isStopped) {
        // One reader also writes, but only once the outage has driven the loads to their limit. So its delayed
        // invalidation tells the test when to restart Redis.
        if (id === 0 && loads.peak === 20) await rows.update(id, async () => table.write(id))
        expect(await rows.get(id, slowLoad)).toEqual(table.read(id))
      }
    })

    await server.kill()
    await waitUntil('a delayed invalidation', () => cache.eventTypes().includes('invalidation-delayed'))
    const hitsBeforeRestart = rows.stats.hits
    await server.start()
    await waitUntil('hits', () => rows.stats.hits > hitsBeforeRestart + 200)
    isStopped = true
    await Promise.all(readers)

    expect(loads.peak).toBe(20) // The default of `maxFallbackLoads`.
  })

  it.each(['unreachable', 'slow', 'frozen'])(
    'while Redis is %s, a write succeeds and is invalidated later, but a strong write is rejected',
    async (fault) => {
      const server = await stopAfterTest(RedisServer.start())
      const proxy = await tcpProxy({ port: server.port })
      onTestFinished(() => proxy.close())
      const { cache, table, rows, waitForCachedVersion } = await openRowCache(
        kind.standalone(proxy.port),
        SHORT_TIMEOUT,
      )
      await waitForCachedVersion(1)

      if (fault === 'frozen') await server.freeze()
      if (fault === 'unreachable') proxy.halfOpen('server')
      if (fault === 'slow') proxy.slow(600_000)

      await rows.update(1, async () => table.write(1))
      const strongRows = cache.namespace('strong', { consistency: 'strong' })
      await expect(strongRows.update(1, async () => table.write(1))).rejects.toMatchObject({ code: 'STORE_ERROR' })
      expect(await versionOf(rows.get(1))).toBe(2)
      expect(cache.eventTypes()).toContain('invalidation-delayed')

      // The proxy keeps the order of data, so the slow connection would stay stuck behind its delayed commands.
      if (fault === 'slow') proxy.cut()
      server.thaw()
      proxy.heal()
      expect(await waitForCachedVersion(1)).toBe(2)
    },
  )

  it('while Redis is out of memory, new entries are not stored, but hits and invalidations still work', async () => {
    const { port } = await stopAfterTest(RedisServer.start())
    const { cache, table, rows, rowOptions, waitForCachedVersion } = await openRowCache(kind.standalone(port))
    const taggedRows = cache.namespace('tagged', { ...rowOptions, tags: () => ['all'] })
    await Promise.all([rows.get(1), taggedRows.get(1)])

    // Redis evicts nothing by default, so with a limit of one byte it rejects commands that need more memory.
    await redisCli(port, 'config', 'set', 'maxmemory', '1')
    expect(await versionOf(rows.get(2))).toBe(1)
    expect(await waitForCachedVersion(1)).toBe(1)
    expect(table.loads).toBe(3)

    await cache.namespace('new', { consistency: 'strong' }).update(1, async () => {})
    await rows.update(1, async () => table.write(1))
    await cache.invalidateTag('all')
    expect(await redisCli(port, 'exists', ENTRY_KEY)).toBe('0')
    // The message names maxmemory, and must not be the advice for leases.
    expect(cache.events).toMatchObject([
      { type: 'store-full', cause: { message: expect.stringMatching(/^(?!.*lease).*maxmemory/) } },
    ])

    await redisCli(port, 'config', 'set', 'maxmemory', '0') // No limit.
    expect(await waitForCachedVersion(1)).toBe(2)
    expect(await versionOf(taggedRows.get(1))).toBe(2)
  })

  it.each(['Sentinel', 'Cluster'])(
    'after a write during a %s failover, the new primary does not serve the stale entry',
    async (topology) => {
      const { servers, connecting, node, replica } = await (topology === 'Cluster' ? startCluster() : startSentinel())
      const { table, rows, waitForCachedVersion } = await openRowCache(connecting, SHORT_TIMEOUT)
      await waitForCachedVersion(1)
      await waitUntil('replication', async () => (await redisCli(replica.port, 'keys', ENTRY_KEY)) === ENTRY_KEY)

      // The replica is promoted only by `failOverTo`, so there is no primary during this write.
      await node.kill()
      await rows.update(1, async () => table.write(1))
      expect(await versionOf(rows.get(1))).toBe(2)

      await servers.failOverTo(replica)
      expect(await waitForCachedVersion(1)).toBe(2)
    },
    FAILOVER_TEST_TIMEOUT_MS,
  )

  it('a subscription that is closed while it connects leaves no connection behind', async () => {
    const { port } = await stopAfterTest(RedisServer.start())
    const { store } = await openRowCache(kind.standalone(port))
    await store.probe()

    const unsubscribe = store.subscribe(() => {})
    unsubscribe()
    await store.probe()

    // Two connections remain: the application's, and the one that sends INFO.
    await expect
      .poll(() => redisCli(port, 'info', 'clients'), { timeout: LONG_TIMEOUT_MS })
      .toContain('connected_clients:2')
  })
})

describe('commands and keys in Redis', () => {
  const ioredis = getClientKind('ioredis 5')

  /** The clock stands still, so the cache does not ask for the epoch between the commands that a test counts. */
  async function setUp() {
    const { port } = await stopAfterTest(RedisServer.start())
    return { port, ...(await openRowCache(ioredis.standalone(port), { clock: new VirtualClock() })) }
  }

  it('a hit, 100 hits with or without tags, and an invalidation of 100 keys or a tag each take one command', async () => {
    const { port, cache, rows, rowOptions } = await setUp()
    const taggedRows = cache.namespace('tagged', { ...rowOptions, tags: () => ['all'] })
    /** Counts the MGETs and scripts of a call, after two calls to warm up. */
    const countCommands = async (call: () => Promise<unknown>) => {
      for (const _ of range(2)) await call()
      await redisCli(port, 'config', 'resetstat')
      await call()
      return (await redisCli(port, 'info', 'commandstats')).match(/(?<=cmdstat_)(mget|eval\w*):calls=\d+/g)
    }

    expect(await countCommands(() => rows.get(1))).toEqual(['mget:calls=1'])
    expect(await countCommands(() => rows.getMany(range(100)))).toEqual(['mget:calls=1'])
    expect(await countCommands(() => taggedRows.getMany(range(100)))).toEqual(['mget:calls=1'])
    expect(await countCommands(() => rows.invalidate(range(100)))).toEqual(['evalsha:calls=1'])
    expect(await countCommands(() => cache.invalidateTag('all'))).toEqual(['evalsha:calls=1'])
  })

  it('a getMany with 150,000 tags is cached, although a client cannot pass that many arguments to one command', async () => {
    const { cache, rowOptions } = await setUp()
    const tags = (_: unknown, id: number) => range(id === 0 ? 149_000 : 1_000).map((tag) => `${id}:${tag}`)
    const rows = cache.namespace('tagged', { ...rowOptions, loadTimeoutMs: 600_000, tags })

    await rows.getMany([0, 1])
    await cache.invalidateTag('1:999')
    await rows.getMany([0, 1])

    // Row 0 was a hit, and row 1 was loaded again because its last tag was invalidated.
    expect(rows.stats.hits).toBe(1)
    expect(rows.stats.loads).toBe(3)
    expect(cache.eventTypes()).toEqual([])
  })

  it('an entry is one key with an expiry and a header of at most 47 bytes', async () => {
    const { port, table, rows } = await setUp()

    await rows.get(1)

    expect(await redisCli(port, 'keys', `${ENTRY_KEY}*`)).toBe(ENTRY_KEY)
    expect((await redisCli(port, 'get', ENTRY_KEY)).split('\n')).toEqual([
      expect.stringMatching(/^1 .{1,44}$/), // The format, a space, 44 bytes and the newline make 47.
      JSON.stringify(table.read(1)),
    ])
    expect(Number(await redisCli(port, 'pttl', ENTRY_KEY))).toBeGreaterThan(400_000)
  })

  it.each([
    ['set', '2 a later format'],
    ['set', '1 damaged'],
    ['set', ''],
    ['lpush', 'a list'],
  ])('an unreadable entry, written by %s "%s", is a miss and is replaced', async (command, text) => {
    const { port, rows } = await setUp()
    await redisCli(port, command, ENTRY_KEY, text)

    expect(await versionOf(rows.get(1))).toBe(1)
    expect(await versionOf(rows.get(1))).toBe(1)
    expect(rows.stats.hits).toBe(1)
  })

  it('after set, invalidateTag and a failed strong write, only four keys of the whole cache have no expiry', async () => {
    const { port, cache, table, rowOptions } = await setUp()
    const rows = cache.namespace('rows', {
      ...rowOptions,
      tags: () => ['all'],
      save: async (_, row) => row,
      version: (row) => row.version,
    })

    await rows.get(1)
    await rows.set(1, table.write(1))
    await cache.invalidateTag(['all', 'unused'])
    const strongRows = cache.namespace('rows', { consistency: 'strong', writeTimeoutMs: 600_000 })
    await expect(strongRows.update(2, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')

    const hasExpiry: Record<string, boolean> = {}
    for (const key of (await redisCli(port, 'keys', '*')).split('\n')) {
      hasExpiry[key.replace('holdfast:cache:', '')] = (await redisCli(port, 'pttl', key)) !== '-1'
    }
    expect(hasExpiry).toEqual({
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
    const { port, cache, table, rowOptions } = await setUp()
    const taggedRows = cache.namespace('tagged', { ...rowOptions, tags: () => ['all'] })
    await taggedRows.get(1)
    table.write(1)
    await cache.invalidateTag('all')

    expect(await redisCli(port, 'del', 'holdfast:cache:{meta}:tags', 'holdfast:cache:{meta}:tag:all')).toBe('2')
    await taggedRows.get(2) // Recreates both keys. The tag must not get the version that the stale entry has.

    expect(await versionOf(taggedRows.get(1))).toBe(2)
  })

  it('the first load with a tag is discarded if an unknown tag is invalidated during the load', async () => {
    const { port, cache, table, rowOptions } = await setUp()
    const taggedRows = cache.namespace('tagged', { ...rowOptions, tags: () => ['all'] })
    const incrementTagCounter = () => redisCli(port, 'incr', 'holdfast:cache:{meta}:tags')

    await taggedRows.get(1, (id) => incrementTagCounter().then(() => table.load(id)))

    expect(taggedRows.stats.discardedLoads).toBe(1)
  })

  it('a writer that was refused the write lock gets it before a writer that asks later', async () => {
    const { store } = await setUp()
    const lock = (name: string, token: string) =>
      store.beginWrite({ name, token, timeoutMs: LONG_TIMEOUT_MS, lock: true })
    const release = (name: string) => store.invalidate([{ kind: 'end-write', name, token: 'a', keepMarker: false }])

    let roundCount = 0
    // A refused writer stays first in the queue for 100 ms, so only a faster round counts.
    const results = await waitUntil('a fast round', async () => {
      const name = `{rows:${roundCount++}}`
      await lock(name, 'a')
      await release('{rows:other}') // Loads the script, so that the release below keeps its place in the order.
      const startMs = performance.now()
      const round = await Promise.all([lock(name, 'b'), release(name), lock(name, 'c'), lock(name, 'b')])
      return performance.now() - startMs < 90 && round
    })

    // `b` is refused, `a` releases, `c` is refused although the lock is free, and `b` gets it.
    expect(results).toEqual([false, undefined, false, true])
  })

  it('reads and strong writes work through a client that sends every command twice', async () => {
    const { port } = await stopAfterTest(RedisServer.start())
    const { cache, table, rowOptions, waitForCachedVersion } = await openRowCache(connectRepeatingClient(port))
    const strongRows = cache.namespace('rows', { ...rowOptions, consistency: 'strong' })
    await waitForCachedVersion(1)

    for (const _ of range(2)) await strongRows.update(1, async () => table.write(1))

    expect(await waitForCachedVersion(1)).toBe(3)
    expect(table.loads).toBe(2)
  })

  it('for a Redis user without Pub/Sub privileges, eventually consistent reads are fresh after 800 ms', async () => {
    const { port } = await stopAfterTest(RedisServer.start())
    const commands = 'evalsha eval mget get set del incr persist pttl pexpireat hget hmget hgetall hset hdel time info'
    const commandRules = commands.split(' ').map((name) => `+${name}`)
    await redisCli(port, 'acl', 'setuser', 'app', 'on', '>secret', '~holdfast:cache:*', ...commandRules)
    const connect = () => ioredis.standalone(port, { username: 'app', password: 'secret' })

    const clock = new VirtualClock()
    const { cache, table, rowOptions } = await openRowCache(connect(), { clock })
    const writer = await openRowCache(connect())
    const rows = cache.namespace('rows', { ...rowOptions, consistency: 'eventual', tags: () => ['all'] })
    await rows.get(1)

    await writer.cache.namespace('rows', { consistency: 'strong' }).update(1, async () => table.write(1))
    await writer.cache.invalidateTag('other')

    // No invalidation message arrives, so the reader uses its in-memory copy until its status is 800 ms old.
    clock.block(790)
    expect(await versionOf(rows.get(1))).toBe(1)
    clock.block(10)
    expect(await versionOf(rows.get(1))).toBe(2)
    expect(cache.events).toEqual([])
    expect(writer.cache.events).toEqual([])
  })

  it('redisCacheStore rejects a client that reads from replicas or has a keyPrefix, and a prefix that contains {}', () => {
    const replicaReader = new Cluster([], { lazyConnect: true, scaleReads: 'slave' })
    expect(() => redisCacheStore(replicaReader)).toThrow('must read from the primary')

    // An empty pair of braces would turn off the hash tags of a Cluster.
    expect(() => redisCacheStore(replicaReader, { prefix: 'a{}' })).toThrow('prefix must not contain {}')

    // The advice must name this store.
    expect(() => redisCacheStore(new Cluster([], { lazyConnect: true, keyPrefix: 'a' }))).toThrow(
      'redisCacheStore(client',
    )
  })
})

it('if the client throws synchronously, reads fall back to the database', async () => {
  const server = await stopAfterTest(RedisServer.start())
  const connected = await getClientKind('ioredis 6').standalone(server.port)
  const { cache, rows, table, waitForCachedVersion } = await openRowCache(Promise.resolve(connected))
  await waitForCachedVersion(1)
  table.write(1) // Without an invalidation, so that only the database has version 2.

  vi.spyOn(connected.client as Redis, 'call').mockImplementation(() => {
    throw new Error('broken')
  })

  expect(await versionOf(rows.get(1))).toBe(2)
  expect(cache.events[0]).toMatchObject({ type: 'store-down', cause: { code: 'STORE_ERROR' } })
})
