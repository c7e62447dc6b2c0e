// The behaviour of two caches that share a store, as two processes do. It runs on the memory store and on real Redis
// with every client and topology.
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
let oneAddress: RedisServer
let cluster: RedisCluster
let replication: RedisReplication
beforeAll(async () => {
  ;[server, oneAddress, cluster, replication] = await Promise.all([
    RedisServer.start(),
    RedisServer.startSingleNodeCluster(),
    RedisCluster.start(),
    RedisReplication.start(),
  ])
})
afterAll(() => Promise.all([server, oneAddress, cluster, replication].map((one) => one?.stop())))

const setups: { name: string; connect?: () => Promise<ConnectedClient> }[] = [
  { name: 'the memory store' },
  { name: 'a Cluster behind one address', connect: () => getClientKind('ioredis 6').standalone(oneAddress.port) },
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
  const meta = await cluster.findSlotOwner(hashSlot('{meta}'))
  const silent = cluster.nodes.find(({ port }) => port !== meta.port) as RedisServer
  await silent.freeze()
  onTestFinished(() => silent.thaw())
  expect(await versionOf(cache.namespace('rows').get(1, new Table().load))).toBe(1)
  await realSleep(600)
  expect(new Set(cache.eventTypes())).toEqual(new Set(['store-down']))
  silent.thaw()
  await waitUntil('the end of the outage', () => cache.eventTypes().includes('store-up'))
})

it.each([
  ['once to a single Redis', 1, () => getClientKind('ioredis 6').standalone(server.port)],
  ['twice to a Cluster', 2, () => getClientKind('ioredis 6').cluster(cluster)],
  ['twice to a Cluster behind one address', 2, () => getClientKind('ioredis 6').standalone(oneAddress.port)],
])('the first batch of a transaction and of a follower is sent %s', async (_, times, connect) => {
  const { client, close } = await connect()
  onTestFinished(close)
  for (const isFollower of [false, true]) {
    const prefix = `${randomUUID()}:`
    const observer = redisCacheStore(client, { prefix }) as CacheBackend
    const before = await observer.tagVersions([], 0)
    const cache = openCache({ store: redisCacheStore(client, { prefix }), clock: new VirtualClock() })
    const products = cache.namespace('products')
    const write = () => products.invalidate(1).then(() => cache.invalidateTag('lists'))
    if (isFollower)
      await (await cache.follow(Readable.from([{ table: 'products', row: {} }]), { products: write })).done
    else await cache.transaction(write)
    expect((await observer.tagVersions([], 0)).counter - before.counter).toBe(times)
  }
})

describe.each(setups)('$name', ({ connect }) => {
  let connected: ConnectedClient | undefined
  beforeAll(async () => {
    connected = await connect?.()
  })
  afterAll(() => connected?.close())

  const newStore = (): CacheStore =>
    connected === undefined
      ? new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26))
      : redisCacheStore(connected.client, { prefix: `${randomUUID()}:` })

  function twoCaches(options: NamespaceOptions<number, Row | undefined> = {}) {
    const store = newStore()
    const table = new Table()
    const [cacheA, cacheB] = [openCache({ store }), openCache({ store })]
    const all = { load: table.load, loadTimeoutMs: LONG_TIMEOUT_MS, ttlMs: () => 600_000, ...options }
    return { table, cacheA, cacheB, a: cacheA.namespace('rows', all), b: cacheB.namespace('rows', all) }
  }
  const tags = (row: Row) => [`org ${row.org}`, 'all, {of} them à\n']

  it('a cold key is loaded once for all callers, and each gets its own object', async () => {
    const { table, a, b, cacheA } = twoCaches()
    const rows = await Promise.all(range(200).map((i) => (i % 2 ? a : b).get(1)))
    expect(new Set(rows).size).toBe(200)
    expect(rows).toEqual(range(200).map(() => table.read(1)))
    await a.get(1)
    expect(table.loads).toBe(1)
    expect(cacheA.events).toEqual([])
  })

  it.each(['key', 'tag'])('a load that the invalidation of its %s overtakes reaches no later read', async (what) => {
    const { table, a, b, cacheB } = twoCaches({ tags })
    const gate = table.holdNextLoad()
    const early = a.get(1)
    await gate.reached
    table.write(1)
    await (what === 'key' ? b.invalidate(1) : cacheB.invalidateTag('org a'))
    const late = a.get(1)
    await waitUntil('the second read to join the load', () => a.stats.misses === 2)
    gate.open()
    expect([await versionOf(early), await versionOf(late), await versionOf(b.get(1))]).toEqual([1, 2, 2])
    expect(a.stats).toMatchObject({ discardedLoads: 1, loads: 2 })
    expect(b.stats.hits).toBe(1)
  })

  it.each([
    ['other tags', range(500).map(String), 0],
    ['its tag among others', ['1', 'org a', '2'], 1],
    ['its tag and then 500 others', ['org a', ...range(500).map(String)], 1],
  ])('the first load with a new tag is kept only if that tag is unchanged: %s', async (_, changed, discardedLoads) => {
    const { table, a, cacheB } = twoCaches({ tags })
    await a.get(1, (id) => cacheB.invalidateTag(changed).then(() => table.load(id)))
    await a.get(1)
    expect(a.stats).toMatchObject({ discardedLoads, loads: 1 + discardedLoads })
  })

  it('clear drops cached and loading values of its namespace only', async () => {
    const { table, a, b, cacheA } = twoCaches()
    const other = cacheA.namespace('other', { load: table.load, loadTimeoutMs: LONG_TIMEOUT_MS })
    await Promise.all([a.get(1), other.get(1)])
    const gate = table.holdNextLoad()
    const early = a.get(2)
    await gate.reached
    const rows = [table.write(1), table.write(2)]
    await b.clear()
    const late = a.getMany([1, 2])
    gate.open()
    await early
    expect(await late).toEqual(rows)
    expect(await versionOf(other.get(1))).toBe(1)
  })

  it('a tag invalidates the entries that have it, and no others', async () => {
    const { table, a, b, cacheB } = twoCaches({ tags })
    table.write(2, 'b')
    await a.getMany([1, 2])
    await cacheB.invalidateTag(['org b', 'unused'])
    await b.getMany([1, 2])
    expect(b.stats).toMatchObject({ hits: 1, loads: 1 })
    await cacheB.invalidateTag('all, {of} them à\n')
    await b.getMany([1, 2])
    expect(b.stats).toMatchObject({ hits: 1, loads: 3 })
  })

  it('getMany loads all missing keys in one query, and keeps order, repeats and "not found"', async () => {
    const queries: (readonly number[])[] = []
    const { table, a, b } = twoCaches({
      loadMany: async (ids) => {
        queries.push(ids)
        return new Map(
          ids
            .filter((id) => id >= 0)
            .reverse()
            .map((id): [number, Row | undefined] => [id, table.read(id)]),
        )
      },
    })
    await a.get(0)
    const ids = [...range(100), -1, 7]
    expect(await a.getMany(ids)).toEqual(ids.map((id) => table.read(id)))
    expect(await b.getMany(ids)).toEqual(ids.map((id) => table.read(id)))
    await b.invalidate([3, 4])
    await a.getMany(ids)
    expect(queries).toEqual([ids.slice(1, -1), [3, 4]])
  })

  it('keys and values with any characters stay apart and come back exactly', async () => {
    const texts = [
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
    const keys: CacheKey[] = [...texts, {}, { a: 1 }, { a: '1&b=2' }, { a: 1, b: 2 }, 2n ** 70n]
    const load = async (key: CacheKey) => ({ key, at: new Date(5), none: undefined })
    const things = openCache({ store: newStore() }).namespace('a:{b}', { load, loadTimeoutMs: LONG_TIMEOUT_MS })
    await things.getMany(keys)
    expect(await things.getMany(keys)).toStrictEqual(await Promise.all(keys.map(load)))
    expect(things.stats).toMatchObject({ loads: keys.length, hits: keys.length })
  })

  it('after a failed load, another process loads without waiting for the timeout', async () => {
    const { table, a, b } = twoCaches({ loadTimeoutMs: 600_000 })
    table.error = new Error('no database')
    await expect(a.get(1)).rejects.toBe(table.error)
    table.error = undefined
    expect(await versionOf(b.get(1))).toBe(1)
  })

  it('an expired value is returned while a new one is loaded', async () => {
    const { table, a } = twoCaches({ ttlMs: 5, staleWhileRevalidateMs: 600_000 })
    await a.get(1)
    table.write(1)
    await waitUntil('the new value', async () => (await versionOf(a.get(1))) === 2)
    expect(a.stats.misses).toBe(1)
  })

  it('an eventual namespace answers from memory, and learns of the writes of others', async () => {
    const { table, a, b } = twoCaches({ consistency: 'eventual' })
    await waitUntil('a hit in memory', async () => (await a.get(1)) && a.stats.memoryHits > 0)
    await b.update(1, async () => table.write(1))
    await waitUntil('the new value', async () => (await versionOf(a.get(1))) === 2)
    await a.update(1, async () => table.write(1))
    expect(await versionOf(a.get(1))).toBe(3)
  })

  it('strong updates of the same keys run one at a time, in whichever order the keys are given', async () => {
    const { a, b } = twoCaches({ consistency: 'strong', writeTimeoutMs: 600_000 })
    let count = 0
    const increment = async () => {
      const before = count
      await (newStore() as CacheBackend).probe()
      count = before + 1
    }
    await Promise.all(range(10).flatMap(() => [a.update([1, 2], increment), b.update([2, 1], increment)]))
    expect(count).toBe(20)
  })

  it('during a strong write reads go to the database, and afterwards they are cached again', async () => {
    const { table, a, b } = twoCaches({ consistency: 'strong' })
    await b.get(1)
    const gate = new Gate()
    const writing = a.update(1, gate.wait)
    await gate.reached
    expect(table.write(1)).toEqual(await b.get(1))
    await b.invalidate(1)
    for (const _ of range(2)) expect(table.write(1)).toEqual(await b.get(1))
    gate.open()
    await writing
    await b.get(1)
    await b.get(1)
    expect(b.stats).toMatchObject({ hits: 1, loads: 5 })
  })

  it('after a failed strong write the lock is free, and a commit that lands late is read', async () => {
    const { table, a, b } = twoCaches({ consistency: 'strong', writeTimeoutMs: 600_000 })
    await expect(a.update(1, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')
    await b.update(1, async () => table.write(1))
    await b.get(1)
    expect(table.write(1)).toEqual(await b.get(1))
  })

  it('set keeps the highest version, also beyond 53 bits and with more digits', async () => {
    const version = (row: Row) => 10n ** 18n - 4n + BigInt(row.version)
    const { table, a, b } = twoCaches({ tags, version, save: async (_, row) => row })
    await a.get(1)
    const [second, third, fourth] = [table.write(1), table.write(1), table.write(1)]
    for (const [newer, older] of [
      [third, second],
      [fourth, third],
    ] as const) {
      await a.set(1, newer)
      await b.set(1, older)
      expect(await b.get(1)).toEqual(newer)
    }
    expect(table.loads).toBe(1)
  })

  it.each([
    ['is missing', 2, { version: 2 }],
    ['says "not found"', -1, { version: 2 }],
    ['has other tags', 1, { version: 2, org: 'b' }],
    ['has the same version', 1, { version: 1 }],
    ['has a longer ttl', 1, { version: 3 }],
  ])('set only invalidates if the entry %s', async (_, id, change) => {
    const ttlMs = (row?: Row) => (row?.version === 3 ? 60_000 : 600_000)
    const { table, a } = twoCaches({ tags, ttlMs, version: (row) => row.version, save: async (_, row) => row })
    table.write(3, 'b')
    await a.getMany([1, -1, 3])
    await a.set(id, { id, org: 'a', ...change })
    await a.get(id)
    expect(table.loads).toBe(4)
  })

  it.each([
    [1, 2],
    ['2026 a', '2026 b'],
    [undefined, 2],
  ])('releases with the shapes %s and %s read their own shape, and invalidate for each other', async (...shapes) => {
    const store = newStore()
    let version = 1
    const [one, other] = shapes.map((shapeVersion, release) => {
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
      [one, other],
      [other, one],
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
      const { loads } = reader.rows.stats
      await reader.rows.set(1, { release: reader.release, version: ++version })
      expect([await reader.rows.get(1), reader.rows.stats.loads]).toEqual([{ release: reader.release, version }, loads])
    }
  })

  describe('the store', () => {
    const name = '{rows:1}'
    const claim = async (store: CacheBackend, token: string, timeoutMs = LONG_TIMEOUT_MS) => {
      const [answer] = await store.claim([{ name, unusable: '' }], token, timeoutMs)
      if (answer?.is !== 'granted') return undefined
      return {
        name,
        ticket: formatTicket(token, answer.atMs),
        text: '1 text',
        expiresAtMs: answer.atMs + LONG_TIMEOUT_MS,
      }
    }
    const granted = (store: CacheBackend, token: string, timeoutMs?: number) =>
      waitUntil('a ticket', () => claim(store, token, timeoutMs))

    it('lets a ticket expire, after which its process can neither fill nor end the next ticket', async () => {
      const store = newStore() as CacheBackend
      const expired = await granted(store, 'a', 5)
      const next = await granted(store, 'b')
      await store.abandon([name], 'a')
      expect(await store.fill([expired])).toEqual([false])
      expect(await store.fill([next])).toEqual([true])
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
    ])('revokes a ticket at %s', async (_, revoke) => {
      const store = newStore() as CacheBackend
      const fill = await granted(store, 'a')
      await revoke(store)
      expect(await store.fill([fill])).toEqual([false])
    })

    it('lets a lock expire, after which its process cannot release the next lock', async () => {
      const store = newStore() as CacheBackend
      const lock = (token: string, timeoutMs = LONG_TIMEOUT_MS) =>
        store.beginWrite({ name, token, timeoutMs, lock: true })
      await lock('a', 5)
      await waitUntil('the lock', () => lock('b'))
      await store.invalidate([{ kind: 'end-write', name, token: 'a', keepMarker: false }])
      expect([await lock('c'), await lock('b'), await claim(store, 'r')]).toEqual([false, true, undefined])
    })

    it('publishes invalidations with the number that its status shows, to open subscriptions only', async () => {
      const store = newStore() as CacheBackend
      const messages = new Map<number, readonly string[]>()
      const afterClose: number[] = []
      store.subscribe((sequence) => afterClose.push(sequence))()
      const unsubscribe = store.subscribe((sequence, names) => messages.set(sequence, names))
      const invalidate = (...names: string[]) => store.invalidate(names.map((name) => ({ kind: 'entry', name })))
      await waitUntil('the subscription', () => invalidate(name).then(() => messages.size))
      const { sequence } = await store.status([])
      await invalidate('{rows:2}', '{rows:3}')
      expect(await waitUntil('the message', () => messages.get(sequence + 1))).toEqual(['{rows:2}', '{rows:3}'])
      unsubscribe()
      expect(afterClose).toEqual([])
    })
  })
})
