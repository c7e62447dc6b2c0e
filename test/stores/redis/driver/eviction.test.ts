// A server that can evict Holdfast's keys gets no new leases, records, fenced writes or strong cache writes. Running
// work can still finish.
import { Redis } from 'ioredis'
import { describe, it, type TestContext } from 'vitest'
import { type CacheEvent, createCache } from '../../../../src/cache/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import {
  type RedisClient,
  redisCacheStore,
  redisFence,
  redisRecords,
  redisStore,
} from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { RedisCluster, type RedisServer, redisCli } from '../../../servers/redis.js'
import { clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'
import { openConnection, startServer, stopAfterTest } from './recovery.js'

const startEvictingServer = (test: TestContext, policy = 'volatile-lru') =>
  startServer(test, '--maxmemory', '100mb', '--maxmemory-policy', policy)

const setPolicy = ({ port }: { port: number }, policy: string) =>
  redisCli(port, 'config', 'set', 'maxmemory-policy', policy)

/** `rewriteInfo` can change the server's reply to INFO. */
function connect({ port }: RedisServer, test: TestContext, rewriteInfo = (info: string) => info): RedisClient {
  const redis = new Redis(port, '127.0.0.1')
  test.onTestFinished(() => redis.disconnect())
  return {
    status: 'ready',
    options: {},
    duplicate: () => redis.duplicate(),
    call: (name, ...args) =>
      redis.call(name, ...args).then((reply) => (name === 'info' ? rewriteInfo(`${reply}`) : reply)),
  }
}

const expectRefusal = ({ expect }: TestContext, call: Promise<unknown>, policy = 'volatile-lru') =>
  expect(call).rejects.toMatchObject({
    code: 'STORE_ERROR',
    outcome: 'none',
    permanent: true,
    message: expect.stringMatching(`${policy}.*noeviction.*allowEviction`),
  })

describe.concurrent('on a server that evicts', () => {
  it.for(clientKinds)('$name: acquires and claims are refused until the policy is noeviction', async (kind, test) => {
    const server = await startEvictingServer(test)
    const connection = openConnection(() => kind.create.standalone(server.port), test)
    const [store, records] = [redisStore(connection), redisRecords(connection)]
    const acquire = (key: string) => store.acquire(makeAcquireRequest(key, 'a'))
    const begin = (key: string) => records.begin(makeBeginRequest({ key, claim: 'a' }))

    // The first calls share batches, and the later ones are sent alone.
    await Promise.all([acquire('a'), acquire('b'), begin('a'), begin('b')].map((call) => expectRefusal(test, call)))
    await expectRefusal(test, acquire('a'))
    await expectRefusal(test, begin('a'))
    test.expect(await redisCli(server.port, 'dbsize')).toBe('0')

    await setPolicy(server, 'noeviction')
    test.expect(await acquire('a')).toMatchObject({ is: 'granted' })
    test.expect(await begin('a')).toMatchObject({ is: 'run' })
  })

  it('in a Cluster, a safe node does not end the refusal that another node has caused', async (test) => {
    const cluster = await stopAfterTest(RedisCluster.start(), test)
    const store = redisStore(openConnection(() => getClientKind('ioredis 6').create.cluster(cluster), test))
    // These two tags are on different nodes.
    const acquire = (tag: '{a}' | '{b}') => store.acquire(makeAcquireRequest(uniqueName(tag), 'a'))
    await acquire('{a}')
    const { port } = await cluster.findSlotOwner(hashSlot('{b}'))
    await redisCli(port, 'config', 'set', 'maxmemory', '100mb')
    await setPolicy({ port }, 'volatile-lru')
    await acquire('{b}') // A node's first grant reads its INFO.

    await expectRefusal(test, acquire('{a}'))
    await expectRefusal(test, acquire('{b}'))

    await setPolicy({ port }, 'noeviction')
    test.expect(await acquire('{a}')).toMatchObject({ is: 'granted' })
  })

  it('a policy that Redis itself does not have is refused too', async (test) => {
    const server = await startEvictingServer(test)
    const client = connect(server, test, (info) => info.replace('volatile-lru', 'optimistic-volatile'))

    await expectRefusal(test, redisStore(client).acquire(makeAcquireRequest('k', 'a')), 'optimistic-volatile')
  })

  it('strong writes are refused until the policy is noeviction, while the rest of the cache works', async (test) => {
    const server = await startEvictingServer(test)
    const events: CacheEvent[] = []
    const onEvent = (event: CacheEvent) => events.push(event)
    await using cache = createCache({ store: redisCacheStore(connect(server, test)), storeTimeoutMs: HOUR_MS, onEvent })
    const options = { ttlMs: HOUR_MS, loadTimeoutMs: HOUR_MS, load: () => 100 }
    const accounts = cache.namespace('accounts', { ...options, consistency: 'strong' })
    let writes = 0
    const write = async () => ++writes
    await accounts.get(1)

    await expectRefusal(test, accounts.update(1, write))
    test.expect(writes).toBe(0)

    await accounts.get(1)
    test.expect(accounts.stats.hits).toBe(1)
    test.expect(await cache.namespace('prices', options).update(1, write)).toBe(1)

    await setPolicy(server, 'noeviction')
    test.expect(await accounts.update(1, write)).toBe(2)
    test.expect(events).toEqual([])
  })

  it('allowEviction permits strong writes', async (test) => {
    const store = redisCacheStore(connect(await startEvictingServer(test), test), { allowEviction: true })
    await using cache = createCache({ store, storeTimeoutMs: HOUR_MS })

    test.expect(await cache.namespace('accounts', { consistency: 'strong' }).update(1, async () => 'done')).toBe('done')
  })

  it('allowEviction permits leases, records and fenced writes', async (test) => {
    const client = connect(await startEvictingServer(test, 'allkeys-lru'), test)
    const options = { allowEviction: true }
    const fence = redisFence(client, options)
    await fence.install()

    const token = await acquireOrThrow(redisStore(client, options), 'k', 'a')
    const begun = await redisRecords(client, options).begin(makeBeginRequest({ key: 'k', claim: 'a' }))
    await fence.set({ ...makeGrant('k', 'a'), token }, 'state', 'paid')

    test.expect(begun).toMatchObject({ is: 'run' })
    test.expect(await redisStore(client).inspect('k')).toMatchObject({ state: 'held', token })
  })

  it('work that has begun can be renewed, saved and released', async (test) => {
    const client = connect(await startEvictingServer(test), test)
    const run = { key: 'k', claim: 'a' }
    const token = await acquireOrThrow(redisStore(client, { allowEviction: true }), 'k', 'a')
    await redisRecords(client, { allowEviction: true }).begin(makeBeginRequest(run))
    const [store, records] = [redisStore(client), redisRecords(client)]
    const grant = { ...makeGrant('k', 'a'), token }

    test.expect(await store.renew([{ ...grant, ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    test.expect(await records.extend(run, HOUR_MS, HOUR_MS)).toBe('extended')
    test.expect(await records.finish(run, { is: 'returned', text: '1' }, HOUR_MS)).toBe('recorded')
    test.expect(await store.release(grant)).toMatchObject({ is: 'released' })
  })

  it('a fence is refused only if the policy evicts keys without a TTL', async (test) => {
    const server = await startEvictingServer(test, 'allkeys-lru')
    const fence = redisFence(connect(server, test), { birthMark: false })
    const write = () => fence.set(makeGrant('k', 'a'), 'state', 'paid')

    await expectRefusal(test, fence.install(), 'allkeys-lru')
    await expectRefusal(test, write(), 'allkeys-lru')

    await setPolicy(server, 'volatile-lru')
    await write()
    test.expect(await redisCli(server.port, 'get', 'state')).toBe('paid')
  })

  it('a cache works', async (test) => {
    const store = redisCacheStore(connect(await startEvictingServer(test, 'allkeys-lru'), test))
    const cache = createCache({ store, storeTimeoutMs: 60_000 })
    test.onTestFinished(() => cache.close())
    const users = cache.namespace('users', { load: (id: number) => id })

    await users.get(1)
    await users.get(1)

    test.expect(users.stats.hits).toBe(1)
  })
})

it.concurrent.for([
  ['the server has no memory limit', /^maxmemory:\d+/m, 'maxmemory:0'],
  ['INFO omits the policy', /^maxmemory_policy:.*/m, ''],
  ['INFO shows an empty policy', /^maxmemory_policy:.*/m, 'maxmemory_policy:'],
] as const)('a lease is granted under an eviction policy if %s', async ([, pattern, replacement], test) => {
  const client = connect(await startEvictingServer(test), test, (info) => info.replace(pattern, replacement))

  test.expect(await redisStore(client).acquire(makeAcquireRequest('k', 'a'))).toMatchObject({ is: 'granted' })
})

it.for<(client: RedisClient, options: object) => unknown>([redisStore, redisRecords, redisFence])(
  '%o rejects an allowEviction that is not a boolean',
  (create, test) => {
    const client = new Redis({ lazyConnect: true })

    test.expect(() => create(client, { allowEviction: 'false' })).toThrow('allowEviction must be')
  },
)
