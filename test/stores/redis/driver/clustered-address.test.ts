// Managed services offer a Cluster behind one address, for standalone clients. It still rejects a command whose keys
// are in different slots, so the stores and the fence have to detect by themselves that the server is a Cluster.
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

/** A timestamp in microseconds. It is an hour ahead, because a fence rejects tokens from before its `install`. */
const token = Date.now() * 1000 + 3_600_000_000

/** Some services respond to INFO as if they were a standalone server. */
const hideClusterMode = (client: RedisClient): RedisClient => {
  const redis = client as Redis
  return {
    status: 'ready',
    options: {},
    duplicate: () => redis.duplicate(),
    async call(name, ...args) {
      const response = await redis.call(name, ...args)
      return name === 'info' ? String(response).replace('_mode:cluster', '_mode:standalone') : response
    },
  }
}

const standaloneClients = [
  ...clientKinds.map((kind) => ({ name: kind.name, kind, wrap: (client: RedisClient) => client })),
  { name: 'ioredis 6, INFO says standalone', kind: getClientKind('ioredis 6'), wrap: hideClusterMode },
]

describe.each(standaloneClients)('a Cluster behind one address, $name', ({ kind, wrap }) => {
  let client: RedisClient
  let close: () => unknown
  beforeAll(async () => {
    const connected = await kind.standalone(server.port)
    client = wrap(connected.client)
    close = connected.close
  })
  afterAll(() => close?.())

  it('40 leases in different slots can be acquired, renewed, listed, released and pruned together', async () => {
    const store = redisStore(client, { prefix: `${uniqueName('many')}:` })
    const keys = Array.from({ length: 40 }, (_, i) => `job-${i}`)
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))

    const renewals = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
    expect(renewals.filter(({ is }) => is !== 'renewed')).toEqual([])

    const heldKeys: string[] = []
    for await (const { key, state } of store.list()) if (state === 'held') heldKeys.push(key)
    expect(heldKeys).toHaveLength(40)

    const releases = await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    expect(releases.filter(({ is }) => is !== 'released')).toEqual([])

    expect(await store.prune({ olderThanMs: 0 })).toBe(40)
    await store.close()
  })

  it('40 idempotency records in different slots can begin together, each as its first attempt', async () => {
    const records = redisRecords(client, { prefix: `${uniqueName('records')}:` })

    const runs = await Promise.all(
      Array.from({ length: 40 }, (_, i) => beginOrThrow(records, makeBeginRequest({ key: `order-${i}` }))),
    )

    expect(runs.map(({ attempt }) => attempt)).toEqual(new Array(40).fill(1))
  })

  it('40 cache entries in different slots can be read and invalidated together', async () => {
    const cache = openCache({ store: redisCacheStore(client, { prefix: `${uniqueName('cache')}:` }) })
    const table = new Table()
    const rows = cache.namespace('rows', { load: table.load, ttlMs: HOUR_MS })

    await rows.getMany(range(40))
    await rows.update(range(40), async () => table.write(7))

    expect(await versionOf(rows.get(7))).toBe(2)
    expect(cache.events).toEqual([])
  })

  it('a fence rejects an older token and a key in another slot, and a Cluster client sees the same fence', async () => {
    const prefix = `${uniqueName('fence')}:`
    const fence = redisFence(client, { prefix })
    const key = uniqueName()
    await fence.install()
    await fence.set(makeGrant(key, 'b', token + 1), key, 'b')

    await expect(fence.set(makeGrant(key, 'a', token), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.set(makeGrant(key, 'b', token + 1), 'elsewhere', 'b')).rejects.toThrow('must be in the slot')

    const clusterClient = new Cluster([{ port: server.port }])
    const clusterFence = redisFence(clusterClient, { prefix })
    await expect(clusterFence.set(makeGrant(key, 'a', token), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    clusterClient.disconnect()
  })

  it('a fence with birthMark: false rejects an older token without a call of install()', async () => {
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    const key = uniqueName()
    await fence.set(makeGrant(key, 'b', token), key, 'b')

    await expect(fence.set(makeGrant(key, 'a', token - 1), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
  })
})

describe('ElastiCache Serverless allows 3,999 arguments in a command', () => {
  async function openMeasuredStore(prefix: string) {
    const { client, close } = await getClientKind('ioredis 6').standalone(server.port)
    onTestFinished(close)

    const argumentCounts: number[] = []
    const measured = interceptMethod(client as Redis, 'call', (...command) => argumentCounts.push(command.length))
    const store = redisCacheStore(measured, { prefix }) as CacheBackend
    return { store, maxArgumentCount: () => Math.max(...argumentCounts) }
  }

  it('a cache reads and invalidates 4,200 tags on a Cluster with at most 3,999 arguments per command', async () => {
    const { store, maxArgumentCount } = await openMeasuredStore(`${uniqueName('cache')}:`)
    const cache = openCache({ store })
    const table = new Table()
    const ids = range(140)
    const tagsForRow = (id: number) => range(30).map((tag) => `${id}/${tag}`)
    const rows = cache.namespace('rows', { load: table.load, ttlMs: HOUR_MS, tags: (_, id) => tagsForRow(id) })

    for (const _ of ['miss', 'hit']) await rows.getMany(ids)
    for (const id of ids) table.write(id)
    await cache.transaction(() => Promise.all(ids.flatMap(tagsForRow).map(cache.invalidateTag)))

    expect(await Promise.all(ids.map((id) => versionOf(rows.get(id))))).toEqual(ids.map(() => 2))
    expect(maxArgumentCount()).toBeLessThanOrEqual(3_999)
  })

  it('each cache operation on a full batch in one slot sends at most 3,999 arguments per command', async () => {
    // The hash tag in the prefix puts all keys in one slot, so splitting by slot does not shorten the commands.
    const { store, maxArgumentCount } = await openMeasuredStore(`{${uniqueName('cache')}}:`)
    const names = range(NAMES_PER_CALL_MAX).map((id) => `{rows:${id}}`)
    const replacement = { kind: 'replace', shape: 'v1', version: '1', tags: [], ttlMs: HOUR_MS, payload: '1' } as const
    const replacements = names.map((name): Invalidation => ({ ...replacement, name }))
    const claims = names.map((name) => ({ name, unusable: '' }))

    // This call comes first, when the store has yet to learn that the server is a Cluster.
    await store.advance(replacements, { name: '{meta}:checkpoint', from: '', to: '1' })
    expect(await store.claim(claims, 'token', HOUR_MS)).toMatchObject(names.map(() => ({ is: 'granted' })))
    await store.fill(names.map((name) => ({ name, ticket: 'revoked', text: '1', expiresAtMs: 1 })))
    await store.abandon(names, 'token')
    await store.tagVersions(names, HOUR_MS)
    await store.invalidate(replacements)
    await store.invalidate(names.map((name) => ({ kind: 'end-write', name, token: 'token', keepMarker: false })))

    expect(maxArgumentCount()).toBeLessThanOrEqual(3_999)
  })
})

describe('a user whose ACL forbids some commands', () => {
  async function createUserWithout(...forbiddenCommands: string[]) {
    const user = { username: uniqueName('user'), password: 'secret' }
    // Redis 6 cannot forbid a single subcommand, but it can allow the others.
    const allowedSubcommands = ['cluster|info', 'cluster|myid', 'cluster|slots'].filter(
      (command) => !forbiddenCommands.includes(command),
    )
    const rulesToForbid = (command: string) =>
      command.startsWith('cluster|')
        ? ['-cluster', ...allowedSubcommands.map((allowed) => `+${allowed}`)]
        : [`-${command}`]

    const rules = ['on', '>secret', '~*', '&*', '+@all', ...forbiddenCommands.flatMap(rulesToForbid)]
    expect(await redisCli(server.port, 'acl', 'setuser', user.username, ...rules)).toBe('OK')
    return user
  }

  it.each([
    [['cluster|myid'], ['job']],
    [['scan'], 'STORE_ERROR'],
    [['eval', 'evalsha'], 'STORE_ERROR'],
  ])('if %j is forbidden, listing leases through a Cluster client gives %j', async (commands, keysOrErrorCode) => {
    const prefix = `${uniqueName('listed')}:`
    const openStore = (redisOptions = {}) => {
      const clusterClient = new Cluster([{ host: '127.0.0.1', port: server.port }], { redisOptions })
      onTestFinished(() => clusterClient.disconnect())
      return redisStore(clusterClient, { prefix })
    }
    await acquireOrThrow(openStore(), 'job', 'a')

    const restrictedStore = openStore(await createUserWithout(...commands))
    const listKeys = async () => {
      const keys: string[] = []
      for await (const { key } of restrictedStore.list()) keys.push(key)
      return keys
    }

    expect(await listKeys().catch(({ code }) => code)).toEqual(keysOrErrorCode)
  })

  it('if CLUSTER INFO is forbidden, the cache store reports an empty Cluster epoch instead of failing', async () => {
    const user = await createUserWithout('cluster|info')
    const { client, close } = await getClientKind('ioredis 6').standalone(server.port, user)
    onTestFinished(close)
    const store = redisCacheStore(client) as CacheBackend
    await store.read(['a'])

    expect(await store.clusterEpoch()).toBe('')
  })
})

it("a grant that waits for replicas is written even after the Cluster's script cache was flushed", async () => {
  const { client, close } = await getClientKind('node-redis 6').cluster({ ports: [server.port] } as RedisCluster)
  onTestFinished(close)
  const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 1 })
  const key = uniqueName()
  await store.inspect(key)
  await redisCli(server.port, 'script', 'flush')

  // The server has no replica, so the acquire fails, but only after its script has run.
  await expect(acquireOrThrow(store, key, 'a')).rejects.toThrow('1 replicas had to confirm it')

  expect(await store.inspect(key)).toMatchObject({ claim: 'a' })
  await store.close()
})
