// @module-tag servers
// @module-tag soak/topologies
// Two caches that share a store, as two processes do. The tests run on the memory store, and on real Redis with every
// client and topology.
import { randomUUID } from 'node:crypto'
import { Readable } from 'node:stream'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { type CacheBackend, formatTicket } from '../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../src/cache/backend/memory-store.js'
import type { CacheKey, CacheStore, NamespaceOptions } from '../../src/cache/index.js'
import { MemoryBudget } from '../../src/cache/local/memory-budget.js'
import { systemClock } from '../../src/core/clock.js'
import { hashSlot } from '../../src/stores/redis/driver/slot.js'
import { redisCacheStore } from '../../src/stores/redis/index.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { RedisCluster, RedisReplication, RedisServer } from '../servers/redis.js'
import { realSleep, waitUntil } from '../servers/waiting.js'
import { type ConnectedClient, clientKinds, getClientKind } from '../stores/redis/clients.js'
import { topologyClientKinds } from '../stores/redis/topology-kinds.js'
import { Gate, LONG_TIMEOUT_MS, openCache, type Row, range, Table, versionOf } from './helpers.js'

let server: RedisServer
let singleNodeCluster: RedisServer
let cluster: RedisCluster
let replication: RedisReplication
beforeAll(async () => {
  ;[server, singleNodeCluster, cluster, replication] = await Promise.all([
    RedisServer.start(),
    RedisServer.startSingleNodeCluster(),
    RedisCluster.start(),
    RedisReplication.start(),
  ])
})
afterAll(() => Promise.all([server, singleNodeCluster, cluster, replication].map((running) => running?.stop())))

const setups: { name: string; connect?: () => Promise<ConnectedClient> }[] = [
  { name: 'the memory store' },
  {
    name: 'a Cluster behind one address',
    connect: () => getClientKind('ioredis 6').standalone(singleNodeCluster.port),
  },
  ...clientKinds.map((kind) => ({ name: `${kind.name} standalone`, connect: () => kind.standalone(server.port) })),
  ...topologyClientKinds.flatMap((kind) => [
    { name: `${kind.name} Cluster`, connect: () => kind.cluster(cluster) },
    { name: `${kind.name} Sentinel`, connect: () => kind.sentinel(replication) },
  ]),
]

it('a Cluster counts as down for as long as any primary is unresponsive, so that reads wait for it only once', async () => {
  const { client, close } = await getClientKind('ioredis 6').cluster(cluster)
  onTestFinished(close)
  const cache = openCache({ store: redisCacheStore(client, { prefix: 'silent:' }), storeTimeoutMs: 300 })

  // The node with the cache's metadata keeps responding, so asking only that node would end the outage too early.
  const metaNode = await cluster.findSlotOwner(hashSlot('{meta}'))
  const frozenNode = cluster.nodes.find(({ port }) => port !== metaNode.port) as RedisServer
  await frozenNode.freeze()
  onTestFinished(() => frozenNode.thaw())

  expect(await versionOf(cache.namespace('rows').get(1, new Table().load))).toBe(1)
  await realSleep(600) // long enough for a retry to reach its timeout
  expect(new Set(cache.eventTypes())).toEqual(new Set(['store-down']))

  frozenNode.thaw()
  await waitUntil('the end of the outage', () => cache.eventTypes().includes('store-up'))
})

// A Cluster does not apply a batch atomically, so the cache sends it twice (see backend/batches.test.ts). Behind one
// address, a new store does not know in advance that its server is a Cluster.
it.each([
  ['once to a single Redis', 1, () => getClientKind('ioredis 6').standalone(server.port)],
  ['twice to a Cluster', 2, () => getClientKind('ioredis 6').cluster(cluster)],
  ['twice to a Cluster behind one address', 2, () => getClientKind('ioredis 6').standalone(singleNodeCluster.port)],
])('the first batch of a transaction and of a follower is sent %s', async (_, expectedSends, connect) => {
  const { client, close } = await connect()
  onTestFinished(close)

  for (const isFollower of [false, true]) {
    const prefix = `${randomUUID()}:`
    const observer = redisCacheStore(client, { prefix }) as CacheBackend
    const tagsBefore = await observer.tagVersions([], 0)
    // This clock never advances, so the follower does not send its usual repeat a second later.
    const cache = openCache({ store: redisCacheStore(client, { prefix }), clock: new VirtualClock() })
    const products = cache.namespace('products')
    const write = () => products.invalidate(1).then(() => cache.invalidateTag('lists'))

    if (isFollower)
      await (await cache.follow(Readable.from([{ table: 'products', row: {} }]), { products: write })).done
    else await cache.transaction(write)

    // The store's tag counter grows each time that the tag is invalidated.
    expect((await observer.tagVersions([], 0)).counter - tagsBefore.counter).toBe(expectedSends)
  }
})

describe.each(setups)('$name', ({ connect }) => {
  let connected: ConnectedClient | undefined
  beforeAll(async () => {
    connected = await connect?.()
  })
  afterAll(() => connected?.close())

  const createStore = (): CacheStore =>
    connected === undefined
      ? new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26))
      : redisCacheStore(connected.client, { prefix: `${randomUUID()}:` })

  /** `rowsA` and `rowsB` are the same namespace in two caches, which share a new store and one table. */
  function openTwoCaches(options: NamespaceOptions<number, Row | undefined> = {}) {
    const store = createStore()
    const table = new Table()
    const cacheA = openCache({ store })
    const cacheB = openCache({ store })
    const allOptions = { load: table.load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: () => 600_000, ...options }
    return {
      table,
      cacheA,
      cacheB,
      rowsA: cacheA.namespace('rows', allOptions),
      rowsB: cacheB.namespace('rows', allOptions),
    }
  }

  /** Every row has this tag. It contains characters that must be escaped in the store. */
  const SHARED_TAG = 'all, {of} them à\n'
  const tags = (row: Row) => [`org ${row.org}`, SHARED_TAG]

  it('an uncached key is loaded once for all callers of both caches, and each caller gets its own object', async () => {
    const { table, rowsA, rowsB, cacheA } = openTwoCaches()

    const rows = await Promise.all(range(200).map((i) => (i % 2 ? rowsA : rowsB).get(1)))

    expect(new Set(rows).size).toBe(200)
    expect(rows).toEqual(range(200).map(() => table.read(1)))

    await rowsA.get(1)
    expect(table.loads).toBe(1)
    expect(cacheA.events).toEqual([])
  })

  it("peek returns the other cache's entry until its tag is invalidated, and never loads", async () => {
    const { table, rowsA, rowsB, cacheA } = openTwoCaches({ tags })
    await rowsA.get(1)

    expect([await rowsB.peek(1), await rowsB.peek(2)]).toEqual([table.read(1), undefined])

    await cacheA.invalidateTag(SHARED_TAG)
    expect(await rowsB.peek(1)).toBeUndefined()
    expect(table.loads).toBe(1)
  })

  it.each(['key', 'tag'])(
    'if its %s is invalidated during a load, no later read gets the loaded value',
    async (invalidated) => {
      const { table, rowsA, rowsB, cacheB } = openTwoCaches({ tags })

      // The first load pauses with version 1. After a write and its invalidation, a second read joins that load.
      const gate = table.holdNextLoad()
      const earlierRead = rowsA.get(1)
      await gate.reached
      table.write(1)
      await (invalidated === 'key' ? rowsB.invalidate(1) : cacheB.invalidateTag('org a'))
      const laterRead = rowsA.get(1)
      await waitUntil('the second read to join the load', () => rowsA.stats.misses === 2)
      gate.open()

      expect(await versionOf(earlierRead)).toBe(1)
      expect(await versionOf(laterRead)).toBe(2)
      expect(await versionOf(rowsB.get(1))).toBe(2)
      expect(rowsA.stats).toMatchObject({ discardedLoads: 1, loads: 2 })
      expect(rowsB.stats.hits).toBe(1)
    },
  )

  // A new tag has no version yet, so the store checks its list of the last 500 tag invalidations.
  it.each([
    ['other tags', range(500).map(String), 0],
    ['its tag among others', ['1', 'org a', '2'], 1],
    ['its tag and then 500 others', ['org a', ...range(500).map(String)], 1],
  ])(
    'the first load with a new tag is cached only if that tag is unchanged (invalidated during the load: %s)',
    async (_, changedTags, discardedLoads) => {
      const { table, rowsA, cacheB } = openTwoCaches({ tags })

      await rowsA.get(1, (id) => cacheB.invalidateTag(changedTags).then(() => table.load(id)))
      await rowsA.get(1)

      expect(rowsA.stats).toMatchObject({ discardedLoads, loads: 1 + discardedLoads })
    },
  )

  it('clear discards the cached values and running loads of its own namespace only', async () => {
    const { table, rowsA, rowsB, cacheA } = openTwoCaches()
    const otherNamespace = cacheA.namespace('other', { load: table.load, loadTimeoutMs: LONG_TIMEOUT_MS })
    await Promise.all([rowsA.get(1), otherNamespace.get(1)])

    // At the time of the clear, key 1 is cached and key 2 is loading.
    const gate = table.holdNextLoad()
    const earlierRead = rowsA.get(2)
    await gate.reached
    const newRows = [table.write(1), table.write(2)]
    await rowsB.clear()
    const laterRead = rowsA.getMany([1, 2])
    gate.open()
    await earlierRead

    expect(await laterRead).toEqual(newRows)
    expect(await versionOf(otherNamespace.get(1))).toBe(1)
  })

  it('a tag invalidates the entries that have it, and no others', async () => {
    const { table, rowsA, rowsB, cacheB } = openTwoCaches({ tags })
    table.write(2, 'b')
    await rowsA.getMany([1, 2])

    await cacheB.invalidateTag(['org b', 'unused'])
    await rowsB.getMany([1, 2])
    expect(rowsB.stats).toMatchObject({ hits: 1, loads: 1 })

    await cacheB.invalidateTag(SHARED_TAG)
    await rowsB.getMany([1, 2])
    expect(rowsB.stats).toMatchObject({ hits: 1, loads: 3 })
  })

  it('getMany loads all missing keys in one query, and preserves their order, duplicates and "not found"', async () => {
    const queries: (readonly number[])[] = []
    const { table, rowsA, rowsB } = openTwoCaches({
      loadMany: async (ids) => {
        queries.push(ids)
        // Like a database, this omits missing rows and returns the rest in its own order.
        return new Map(
          ids
            .filter((id) => id >= 0)
            .reverse()
            .map((id): [number, Row | undefined] => [id, table.read(id)]),
        )
      },
    })
    await rowsA.get(0)
    const ids = [...range(100), -1, 7] // 0 is cached, -1 has no row, and 7 is a duplicate

    expect(await rowsA.getMany(ids)).toEqual(ids.map((id) => table.read(id)))
    expect(await rowsB.getMany(ids)).toEqual(ids.map((id) => table.read(id)))

    await rowsB.invalidate([3, 4])
    await rowsA.getMany(ids)

    const distinctUncachedIds = ids.slice(1, -1)
    expect(queries).toEqual([distinctUncachedIds, [3, 4]])
  })

  it('keys with special characters get separate entries, and their values come back unchanged', async () => {
    const specialStrings = [
      '',
      ' ',
      '{',
      '}',
      '}:load',
      '%7b;',
      '\0',
      '\n',
      '\ud800',
      '\udc00',
      '\ufffd',
      '😀',
      'a=1',
      '&',
      "']]",
    ]
    const keys: CacheKey[] = [...specialStrings, {}, { a: 1 }, { a: '1&b=2' }, { a: 1, b: 2 }, 2n ** 70n]
    const load = async (key: CacheKey) => ({ key, at: new Date(5), none: undefined })
    const things = openCache({ store: createStore() }).namespace('a:{b}', { load, loadTimeoutMs: LONG_TIMEOUT_MS })

    await things.getMany(keys)

    expect(await things.getMany(keys)).toStrictEqual(await Promise.all(keys.map(load)))
    expect(things.stats).toMatchObject({ loads: keys.length, hits: keys.length })
  })

  it('after a failed load, another cache loads the key without waiting for loadTimeoutMs', async () => {
    const { table, rowsA, rowsB } = openTwoCaches({ loadTimeoutMs: 600_000 })

    table.error = new Error('no database')
    await expect(rowsA.get(1)).rejects.toBe(table.error)

    table.error = undefined
    expect(await versionOf(rowsB.get(1))).toBe(1)
  })

  it('with staleWhileRevalidateMs, a stale value is returned while the new one is loaded', async () => {
    const { table, rowsA } = openTwoCaches({ ttlMs: 5, staleWhileRevalidateMs: 600_000 })
    await rowsA.get(1)

    table.write(1)
    await waitUntil('the new value', async () => (await versionOf(rowsA.get(1))) === 2)

    expect(rowsA.stats.misses).toBe(1) // only the first read waited for a load
  })

  it('an eventual namespace reads from memory, and sees other writes eventually and its own immediately', async () => {
    const { table, rowsA, rowsB } = openTwoCaches({ consistency: 'eventual' })
    await waitUntil('a hit in memory', async () => (await rowsA.get(1)) && rowsA.stats.memoryHits > 0)

    await rowsB.update(1, async () => table.write(1))
    await waitUntil('the new value', async () => (await versionOf(rowsA.get(1))) === 2)

    await rowsA.update(1, async () => table.write(1))
    expect(await versionOf(rowsA.get(1))).toBe(3)
  })

  it('strong updates of the same keys run one at a time, in whichever order the keys are given', async () => {
    const { rowsA, rowsB } = openTwoCaches({ consistency: 'strong', writeTimeoutMs: 600_000 })
    let count = 0
    // The round trip between the read and the write makes concurrent updates lose an increment.
    const increment = async () => {
      const countBefore = count
      await (createStore() as CacheBackend).probe()
      count = countBefore + 1
    }

    await Promise.all(range(10).flatMap(() => [rowsA.update([1, 2], increment), rowsB.update([2, 1], increment)]))

    expect(count).toBe(20)
  })

  it('during a strong write, reads go to the database, and afterwards they are cached again', async () => {
    const { table, rowsA, rowsB } = openTwoCaches({ consistency: 'strong' })
    await rowsB.get(1)
    const gate = new Gate()
    const writing = rowsA.update(1, gate.wait)
    await gate.reached

    const expectReadToSeeNewWrite = async () => {
      const newRow = table.write(1)
      expect(await rowsB.get(1)).toEqual(newRow)
    }
    await expectReadToSeeNewWrite()
    // A plain invalidation must not turn caching back on while the write is running.
    await rowsB.invalidate(1)
    for (const _ of range(2)) await expectReadToSeeNewWrite()

    gate.open()
    await writing
    await rowsB.get(1)
    await rowsB.get(1)
    expect(rowsB.stats).toMatchObject({ hits: 1, loads: 5 }) // one load before the write, three during it, one after
  })

  it('after a failed strong write, the lock is free and reads see a commit that arrives late', async () => {
    const { table, rowsA, rowsB } = openTwoCaches({ consistency: 'strong', writeTimeoutMs: 600_000 })
    await expect(rowsA.update(1, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')

    await rowsB.update(1, async () => table.write(1)) // would hang if the lock were still held
    await rowsB.get(1)
    const lateRow = table.write(1)

    expect(await rowsB.get(1)).toEqual(lateRow)
  })

  it('set keeps the highest version, even above 2 ** 53 and when versions differ in length', async () => {
    // The fourth version is 10 ** 18, which has one more digit than the third.
    const version = (row: Row) => 10n ** 18n - 4n + BigInt(row.version)
    const { table, rowsA, rowsB } = openTwoCaches({ tags, version, save: async (_, row) => row })
    await rowsA.get(1)
    const second = table.write(1)
    const third = table.write(1)
    const fourth = table.write(1)

    for (const [newer, older] of [
      [third, second],
      [fourth, third],
    ] as const) {
      await rowsA.set(1, newer)
      await rowsB.set(1, older)
      expect(await rowsB.get(1)).toEqual(newer)
    }

    expect(table.loads).toBe(1)
  })

  it.each([
    ['is missing', 2, { version: 2 }],
    ['says "not found"', -1, { version: 2 }],
    ['has other tags', 1, { version: 2, org: 'b' }],
    ['has the same version', 1, { version: 1 }],
    ['has a longer TTL', 1, { version: 3 }],
  ])('set invalidates instead of storing the new value if the entry %s', async (_, id, change) => {
    const ttlMs = (row?: Row) => (row?.version === 3 ? 60_000 : 600_000)
    const { table, rowsA } = openTwoCaches({ tags, ttlMs, version: (row) => row.version, save: async (_, row) => row })
    table.write(3, 'b')
    await rowsA.getMany([1, -1, 3])

    await rowsA.set(id, { id, org: 'a', ...change })
    await rowsA.get(id)

    expect(table.loads).toBe(4) // three for the setup, and one after `set`
  })

  it.each([
    [1, 2],
    ['2026 a', '2026 b'],
    [undefined, 2],
  ])(
    'releases with the shapeVersion %s and %s read only their own entries, but invalidate those of both',
    async (...shapeVersions) => {
      const store = createStore()
      let version = 1
      const [releaseA, releaseB] = shapeVersions.map((shapeVersion, release) => {
        const cache = openCache({ store })
        const load = async () => ({ release, version })
        const options = { load, save: load, version: (row: { version: number }) => row.version, tags: () => ['all'] }
        const rows = cache.namespace('rows', {
          ...options,
          loadTimeoutMs: LONG_TIMEOUT_MS,
          ...(shapeVersion && { shapeVersion }),
        })
        return { cache, rows, release }
      })

      for (const [writer, reader] of [
        [releaseA, releaseB],
        [releaseB, releaseA],
      ]) {
        if (writer === undefined || reader === undefined) throw new Error('two releases are needed')

        const writes = [
          () => writer.rows.invalidate(1),
          () => writer.cache.invalidateTag('all'),
          () => writer.rows.set(1, { release: writer.release, version }),
        ]
        for (const write of writes) {
          for (const { rows, release } of [writer, reader]) expect(await rows.get(1)).toEqual({ release, version })
          version++
          await write()
          expect(await reader.rows.get(1)).toEqual({ release: reader.release, version })
        }

        // With only the reader's entry left, its `set` replaces the value, so the next read needs no load.
        const loadsBefore = reader.rows.stats.loads
        await reader.rows.set(1, { release: reader.release, version: ++version })
        expect(await reader.rows.get(1)).toEqual({ release: reader.release, version })
        expect(reader.rows.stats.loads).toBe(loadsBefore)
      }
    },
  )

  // These tests call the store directly. A ticket is one load's permission to store its value (to fill the entry).
  describe('the store', () => {
    const name = '{rows:1}'

    /** Returns the fill that the ticket permits, or undefined if the store grants none. */
    const tryGetTicket = async (store: CacheBackend, token: string, timeoutMs = LONG_TIMEOUT_MS) => {
      const [response] = await store.claim([{ name, unusable: '' }], token, timeoutMs)
      if (response?.is !== 'granted') return undefined
      return {
        name,
        ticket: formatTicket(token, response.atMs),
        text: '1 text',
        expiresAtMs: response.atMs + LONG_TIMEOUT_MS,
      }
    }
    const waitForTicket = (store: CacheBackend, token: string, timeoutMs?: number) =>
      waitUntil('a ticket', () => tryGetTicket(store, token, timeoutMs))

    it('after a ticket expires, its holder can neither fill the entry nor cancel the next ticket', async () => {
      const store = createStore() as CacheBackend
      const expiredFill = await waitForTicket(store, 'a', 5)
      const nextFill = await waitForTicket(store, 'b')

      await store.abandon([name], 'a')

      expect(await store.fill([expiredFill])).toEqual([false])
      expect(await store.fill([nextFill])).toEqual([true])
    })

    it.each<[string, (store: CacheBackend) => Promise<unknown>]>([
      [
        'set',
        (store) =>
          store.invalidate([{ kind: 'replace', name, shape: '', version: '2', tags: [], ttlMs: 1, payload: '' }]),
      ],
      [
        'the start of a write',
        (store) => store.beginWrite({ name, token: 'w', timeoutMs: LONG_TIMEOUT_MS, lock: false }),
      ],
      ['the end of a write', (store) => store.invalidate([{ kind: 'end-write', name, token: 'w', keepMarker: false }])],
    ])('%s revokes the ticket of a running load', async (_, revoke) => {
      const store = createStore() as CacheBackend
      const fill = await waitForTicket(store, 'a')

      await revoke(store)

      expect(await store.fill([fill])).toEqual([false])
    })

    it('after a write lock expires, its holder cannot release the next lock', async () => {
      const store = createStore() as CacheBackend
      const lock = (token: string, timeoutMs = LONG_TIMEOUT_MS) =>
        store.beginWrite({ name, token, timeoutMs, lock: true })
      await lock('a', 5)
      await waitUntil('the lock', () => lock('b'))

      await store.invalidate([{ kind: 'end-write', name, token: 'a', keepMarker: false }])

      // 'b' still holds the lock, so another writer is rejected, and a reader gets no ticket.
      expect(await lock('c')).toBe(false)
      expect(await lock('b')).toBe(true)
      expect(await tryGetTicket(store, 'r')).toBeUndefined()
    })

    it('an invalidation is published with the next sequence number, to open subscriptions only', async () => {
      const store = createStore() as CacheBackend
      const messages = new Map<number, readonly string[]>()
      const receivedAfterUnsubscribe: number[] = []
      const unsubscribeEarly = store.subscribe((sequence) => receivedAfterUnsubscribe.push(sequence))
      unsubscribeEarly()
      const unsubscribe = store.subscribe((sequence, names) => messages.set(sequence, names))
      const invalidate = (...names: string[]) => store.invalidate(names.map((name) => ({ kind: 'entry', name })))
      await waitUntil('the subscription', () => invalidate(name).then(() => messages.size))

      const { sequence } = await store.status([])
      await invalidate('{rows:2}', '{rows:3}')
      expect(await waitUntil('the message', () => messages.get(sequence + 1))).toEqual(['{rows:2}', '{rows:3}'])

      unsubscribe()
      expect(receivedAfterUnsubscribe).toEqual([])
    })
  })
})
