// A Cluster behind one address, as managed services offer it, and clients that are not made for Clusters. A command on
// keys of several slots is refused there, so the store and the fence have to find out by themselves that keys have
// slots.
import { Cluster, type Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { NAMES_PER_CALL_MAX } from '../../../../src/cache/backend/batches.js'
import type { CacheBackend, Invalidation } from '../../../../src/cache/backend/contract.js'
import { StaleTokenError } from '../../../../src/core/errors.js'
import {
  type RedisClient,
  redisCacheStore,
  redisFence,
  redisRecords,
  redisStore,
} from '../../../../src/stores/redis/index.js'
import { openCache, range, Table, versionOf } from '../../../cache/helpers.js'
import { interceptMethod } from '../../../fence/prune-cases.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { type RedisCluster, RedisServer, redisCli } from '../../../servers/redis.js'
import { clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeGrant, uniqueName } from '../harness.js'

let server: RedisServer
beforeAll(async () => {
  server = await RedisServer.startSingleNodeCluster()
})
afterAll(() => server?.stop())

const token = Date.now() * 1000 + 3_600_000_000

/** Some services answer INFO as a server alone does. */
const sayingStandalone = (client: RedisClient): RedisClient => {
  const redis = client as Redis
  return {
    status: 'ready',
    options: {},
    duplicate: () => redis.duplicate(),
    async call(name, ...args) {
      const answer = await redis.call(name, ...args)
      return name === 'info' ? String(answer).replace('_mode:cluster', '_mode:standalone') : answer
    },
  }
}

const clients = [
  ...clientKinds.map((kind) => ({ name: kind.name, kind, as: (client: RedisClient) => client })),
  { name: 'ioredis 6, INFO says standalone', kind: getClientKind('ioredis 6'), as: sayingStandalone },
]

describe.each(clients)('a Cluster behind one address, $name', ({ kind, as }) => {
  let client: RedisClient
  let close: () => unknown
  beforeAll(async () => {
    const connected = await kind.standalone(server.port)
    client = as(connected.client)
    close = connected.close
  })
  afterAll(() => close?.())

  it('40 leases that are acquired, renewed, listed, released and pruned together are all served', async () => {
    const store = redisStore(client, { prefix: `${uniqueName('many')}:` })
    const keys = Array.from({ length: 40 }, (_, i) => `job-${i}`)
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const renewed = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
    expect(renewed.filter(({ is }) => is !== 'renewed')).toEqual([])
    const listed: string[] = []
    for await (const { key, state } of store.list()) if (state === 'held') listed.push(key)
    expect(listed).toHaveLength(40)
    const released = await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    expect(released.filter(({ is }) => is !== 'released')).toEqual([])
    expect(await store.prune({ olderThanMs: 0 })).toBe(40)
    await store.close()
  })

  it('40 idempotency records that are begun together all run', async () => {
    const records = redisRecords(client, { prefix: `${uniqueName('records')}:` })
    const begun = await Promise.all(
      Array.from({ length: 40 }, (_, i) => beginOrThrow(records, makeBeginRequest({ key: `order-${i}` }))),
    )
    expect(begun.map(({ attempt }) => attempt)).toEqual(new Array(40).fill(1))
  })

  it('40 cache entries are invalidated and read together', async () => {
    const [cache, table] = [
      openCache({ store: redisCacheStore(client, { prefix: `${uniqueName('cache')}:` }) }),
      new Table(),
    ]
    const rows = cache.namespace('rows', { load: table.load, ttlMs: HOUR_MS })
    await rows.getMany(range(40))
    await rows.update(range(40), async () => table.write(7))
    expect([await versionOf(rows.get(7)), cache.events]).toEqual([2, []])
  })

  it('a fence keeps an older token out, and a client for Clusters finds the same fence', async () => {
    const prefix = `${uniqueName('fence')}:`
    const fence = redisFence(client, { prefix })
    const key = uniqueName()
    await fence.install()
    await fence.set(makeGrant(key, 'b', token + 1), key, 'b')
    await expect(fence.set(makeGrant(key, 'a', token), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.set(makeGrant(key, 'b', token + 1), 'elsewhere', 'b')).rejects.toThrow('must be in the slot')
    const cluster = new Cluster([{ port: server.port }])
    const same = redisFence(cluster, { prefix })
    await expect(same.set(makeGrant(key, 'a', token), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    cluster.disconnect()
  })

  it('a fence without install() keeps an older token out', async () => {
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    const key = uniqueName()
    await fence.set(makeGrant(key, 'b', token), key, 'b')
    await expect(fence.set(makeGrant(key, 'a', token - 1), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
  })
})

describe('the limit of 3,999 arguments that ElastiCache Serverless has', () => {
  async function measuredStore(prefix: string) {
    const { client, close } = await getClientKind('ioredis 6').standalone(server.port)
    onTestFinished(close)
    const sizes: number[] = []
    const measured = interceptMethod(client as Redis, 'call', (...command) => sizes.push(command.length))
    return { store: redisCacheStore(measured, { prefix }) as CacheBackend, largest: () => Math.max(...sizes) }
  }

  it('a cache reads and invalidates 4,200 tags on a Cluster within the limit of arguments', async () => {
    const { store, largest } = await measuredStore(`${uniqueName('cache')}:`)
    const [cache, table, ids] = [openCache({ store }), new Table(), range(140)]
    const tagsOf = (id: number) => range(30).map((n) => `${id}/${n}`)
    const rows = cache.namespace('rows', { load: table.load, ttlMs: HOUR_MS, tags: (_, id) => tagsOf(id) })
    for (const _ of ['miss', 'hit']) await rows.getMany(ids)
    for (const id of ids) table.write(id)
    await cache.transaction(() => Promise.all(ids.flatMap(tagsOf).map(cache.invalidateTag)))
    expect(await Promise.all(ids.map((id) => versionOf(rows.get(id))))).toEqual(ids.map(() => 2))
    expect(largest()).toBeLessThanOrEqual(3_999)
  })

  it('each operation of a cache on a full batch in one slot stays within the limit of arguments', async () => {
    const { store, largest } = await measuredStore(`{${uniqueName('cache')}}:`)
    const names = range(NAMES_PER_CALL_MAX).map((id) => `{rows:${id}}`)
    const offer = { kind: 'replace', shape: 'v1', version: '1', tags: [], ttlMs: HOUR_MS, payload: '1' } as const
    const offers = names.map((name): Invalidation => ({ ...offer, name }))
    // This call comes first, when the store has yet to learn that the server is a Cluster.
    await store.advance(offers, { name: '{meta}:checkpoint', from: '', to: '1' })
    const claims = names.map((name) => ({ name, unusable: '' }))
    expect(await store.claim(claims, 'token', HOUR_MS)).toMatchObject(names.map(() => ({ is: 'granted' })))
    await store.fill(names.map((name) => ({ name, ticket: 'revoked', text: '1', expiresAtMs: 1 })))
    await store.abandon(names, 'token')
    await store.tagVersions(names, HOUR_MS)
    await store.invalidate(offers)
    await store.invalidate(names.map((name) => ({ kind: 'end-write', name, token: 'token', keepMarker: false })))
    expect(largest()).toBeLessThanOrEqual(3_999)
  })
})

describe('a user who may not run some commands', () => {
  async function userWithout(...commands: string[]) {
    const user = { username: uniqueName('user'), password: 'secret' }
    // Redis 6 cannot forbid a single subcommand, but it can allow the others.
    const others = ['cluster|info', 'cluster|myid', 'cluster|slots'].filter((command) => !commands.includes(command))
    const forbid = (command: string) =>
      command.startsWith('cluster|') ? ['-cluster', ...others.map((other) => `+${other}`)] : [`-${command}`]
    const rules = ['on', '>secret', '~*', '&*', '+@all', ...commands.flatMap(forbid)]
    expect(await redisCli(server.port, 'acl', 'setuser', user.username, ...rules)).toBe('OK')
    return user
  }

  it.each([
    [['cluster|myid'], ['job']],
    [['scan'], 'STORE_ERROR'],
    [['eval', 'evalsha'], 'STORE_ERROR'],
  ])('without %j, a listing through a client for Clusters gives %j', async (commands, expected) => {
    const prefix = `${uniqueName('listed')}:`
    const open = (redisOptions = {}) => {
      const cluster = new Cluster([{ host: '127.0.0.1', port: server.port }], { redisOptions })
      onTestFinished(() => cluster.disconnect())
      return redisStore(cluster, { prefix })
    }
    await acquireOrThrow(open(), 'job', 'a')
    const store = open(await userWithout(...commands))
    const listing = async () => {
      const keys: string[] = []
      for await (const { key } of store.list()) keys.push(key)
      return keys
    }
    expect(await listing().catch(({ code }) => code)).toEqual(expected)
  })

  it("without CLUSTER INFO, the cache's store reports no epoch instead of failing", async () => {
    const { client, close } = await getClientKind('ioredis 6').standalone(
      server.port,
      await userWithout('cluster|info'),
    )
    onTestFinished(close)
    const store = redisCacheStore(client) as CacheBackend
    await store.read(['a'])
    expect(await store.clusterEpoch()).toBe('')
  })
})

it('a grant that waits for replicas is written although the Cluster has forgotten its scripts', async () => {
  const { client, close } = await getClientKind('node-redis 6').cluster({ ports: [server.port] } as RedisCluster)
  onTestFinished(close)
  const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
  const key = uniqueName()
  await store.inspect(key)
  await redisCli(server.port, 'script', 'flush')
  await expect(acquireOrThrow(store, key, 'a')).rejects.toThrow('1 replicas had to confirm it')
  expect(await store.inspect(key)).toMatchObject({ claim: 'a' })
  await store.close()
})
